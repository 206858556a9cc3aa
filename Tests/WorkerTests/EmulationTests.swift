import Testing

@testable import Worker

/// Recognition of emulators by their entries in binfmt_misc.
@Suite struct EmulationTests {
    private static let arm64 = "7f454c460201010000000000000000000200b700"

    private func handler(_ magic: String, mask: String?, flags: String = "POF", state: String = "enabled") -> String {
        "\(state)\ninterpreter /usr/bin/emulator\nflags: \(flags)\noffset 0\nmagic \(magic)\n"
            + (mask.map { "mask \($0)\n" } ?? "")
    }

    @Test(arguments: [
        ("arm64", arm64, nil as String?),
        ("arm64", arm64, "ffffffffffffff00fffffffffffffffffeffffff"),
        ("arm", "7f454c4601010100000000000000000002002800", "ffffffffffffff00fffffffffffffffffeffffff"),
        ("s390x", "7f454c4602020100000000000000000000020016", "ffffffffffffff00fffffffffffffffffffeffff"),
        ("ppc64le", "7f454c4602010100000000000000000002001500", "ffffffffffffff00fffffffffffffffffeffff00"),
        ("loong64", "7f454c4602010100000000000000000002000201", "fffffffffffffffc00fffffffffffffffeffffff"),
    ])
    func `a handler is recognized by its magic number`(architecture: String, magic: String, mask: String?) {
        #expect(Emulation.architectures(of: handler(magic, mask: mask)) == [architecture])
    }

    @Test func `a handler that cannot run programs in containers is ignored`() {
        #expect(Emulation.architectures(of: handler(Self.arm64, mask: nil, flags: "OC")).isEmpty)
        #expect(Emulation.architectures(of: handler(Self.arm64, mask: nil, state: "disabled")).isEmpty)
        #expect(Emulation.architectures(of: handler("a70d0d0a", mask: nil)).isEmpty)
        #expect(Emulation.architectures(of: "enabled\ninterpreter /usr/bin/jexec\nflags: F\nextension .jar\n").isEmpty)
    }

    @Test func `a level of amd64 needs all its features and those of the lower levels`() {
        let v2 = "fpu pni ssse3 cx16 sse4_1 sse4_2 popcnt lahf_lm "
        let v3 = "fma movbe xsave avx f16c abm bmi1 avx2 bmi2 "
        let v4 = "avx512f avx512dq avx512cd avx512bw avx512vl"
        let flags = ["fpu pni", v2, v2 + v3, v2 + v3 + v4, v2 + v4, v2 + v3 + "avx512f"]
        let levels = flags.map { NativePlatforms.level(inCPUInfo: "processor\t: 0\nflags\t\t: \($0)\nbugs\t\t:\n") }
        #expect(levels == [1, 2, 3, 4, 2, 3])
    }
}
