internal import ClusterModel
internal import Daemon
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Testing

@testable import PeerBuild

/// Settings as people type them.
@Suite struct TypedValueTests {
    @Test func `a list, a size or a duration has the same value in a flag, a variable and a file`() throws {
        let seed = ProcessInfo.processInfo.environment["PEERBUILD_TEST_SEED"].flatMap { UInt64($0) } ?? 1
        var random = SplitMix64(seed: seed)
        func pick(_ texts: [String]) -> String { texts[Int(random.next() % UInt64(texts.count))] }
        func list(_ items: [String]) -> String {
            (0...random.next() % 3).map { _ in pick(items) }.joined(separator: pick([",", ", ", " , ", ",,"]))
        }
        var accepted = 0
        for _ in 0..<200 {
            let size = pick(["0", "20", "0.6", "1.5", "4000000"]) + pick(["", "GB", " GiB", "g", "%"])
            let duration = pick(["90", "1h30", "1h30m", "1.5h", "7d", "1d12", "2m5s", "h"])
            let (flag, text) = [
                ("join", list(["a.test:7946", "b.test", "10.0.0.1:1"])), ("label", list(["a=1", "b = 2", "c"])),
                ("platform", list(["linux/amd64", "linux/arm64"])), ("local-cache-mount", list(["a", "b*"])),
                ("step-disk-limit", size), ("saved-image-quota", size), ("drain-timeout", duration),
            ][Int(random.next() % 7)]
            let typed = pick(["", " "]) + text + pick(["", " ", "\r"])
            let setting = try #require(NodeConfiguration.settings.first { $0.flag == flag })
            let values = [
                try? LoadedConfiguration(flags: ["--\(flag)=\(typed)"]),
                try? LoadedConfiguration(flags: [], environment: [try #require(setting.variable): typed]),
                try? LoadedConfiguration(toml: "\(setting.key) = \(typed.debugDescription)"),
            ].map { $0.map { setting.texts($0.configuration) } }
            #expect(Set(values).count == 1, "seed \(seed): --\(flag) \(typed.debugDescription) gives \(values)")
            if values[0] != nil { accepted += 1 }
        }
        #expect((100..<200).contains(accepted))
    }

    @Test(arguments: [
        "steps.timeout = '1h30'", "steps.disk-limit = 50", "worker.oci.maxUsedSpace = 20",
        "worker.oci.maxUsedSpace = 0.6", "saved-images.quota = 20", "scope.'/'.max-used-space = 100",
        "registry.'docker.io'.mirrors = ['a.test, b.test']", "roles.build = 'O=a,OU=b'",
        "worker.oci.platforms = 'linux/amd64 linux/arm64'", "dns.searchDomains = 'a.test b.test'",
        "worker.oci.labels.a = '1 b=2'",
    ])
    func `an ambiguous value is refused`(line: String) {
        #expect(throws: ConfigurationError.self) { try LoadedConfiguration(toml: line) }
    }

    @Test func `a variable without an effect is reported with the nearest setting`() throws {
        let environment = [
            "PEERBUILD_NAME", "PEERBUILD_SLOT", "PEERBUILD_HOST", "PEERBUILD_SERVICE_HOST", "PEERBUILD_PORT",
            "PEERBUILD_PORT_1234_TCP_ADDR", "PEERBUILD_SEEDS_SERVICE_PORT_GOSSIP",
        ].reduce(into: [:]) { $0[$1] = "x" }
        #expect(
            try LoadedConfiguration(flags: [], environment: environment).warnings == [
                "PEERBUILD_NAME is no setting of a node; did you mean PEERBUILD_NODE_NAME?",
                "PEERBUILD_SLOT is no setting of a node; did you mean PEERBUILD_SLOTS?",
            ])
        #expect(throws: ConfigurationError.self) {
            try LoadedConfiguration(flags: [], environment: ["PEERBUILD_UNTRUSTED_NODE": "pool=pr"])
        }
    }

    @Test func `a misspelled variable or build argument of a client is reported`() {
        let environment = [
            "PEERBUILD_HOTS", "PEERBUILD_HOST", "PEERBUILD_SCOPE", "PEERBUILD_TIMEOUT", "PEERBUILD_SLOTS",
        ]
        .reduce(into: [:]) { $0[$1] = "x" }
        #expect(
            UnknownVariables.checkClient(environment, attributes: ["build-arg:PEERBUILD_TIMEOUT": "x"]) == [
                "PEERBUILD_HOTS has no effect; did you mean PEERBUILD_HOST?",
                "PEERBUILD_SCOPE has no effect; did you mean --scope?",
            ])
        let arguments = ["TIMOUT", "SCOPE", "VERSION"].reduce(into: [:]) { $0["build-arg:PEERBUILD_" + $1] = "x" }
        #expect(
            BuildOption.misspellings(in: arguments) == [
                "the build argument PEERBUILD_TIMOUT is no option; did you mean PEERBUILD_TIMEOUT?"
            ])
    }

    @Test(arguments: ["https://registry.test", "registry.test/", "index.docker.io", "*.corp.test"])
    func `a registry table that matches no host is reported`(host: String) throws {
        let warnings = try LoadedConfiguration(toml: "[registry.'\(host)']\nhttp = true").warnings
        #expect(warnings.count == 1 && warnings[0].contains("is the host of no image"))
    }

    @Test func `a file gives the same settings in any form of UTF-8, and names any other form`() throws {
        let path = NSTemporaryDirectory() + UUID().uuidString
        defer { unlink(path) }
        func slots(_ bytes: [UInt8]) throws -> String {
            try Data(bytes).write(to: URL(filePath: path))
            do { return try ConfigurationFile.read(path)[\.worker.slots]?.texts.first ?? "" } catch {
                return "\(error)"
            }
        }
        let mark: [UInt8] = [0xEF, 0xBB, 0xBF]
        for end in ["\n", "\r\n", "\r"] {
            let text = Array("[cluster]\(end)slots = 3\(end)".utf8)
            for start in [[], mark, Array("# caf".utf8) + [0xE9] + end.utf8] { #expect(try slots(start + text) == "3") }
        }
        let clean = Array("[cluster]\nslots = 3\n".utf8)
        #expect(try slots([0xFF, 0xFE] + clean.flatMap { [$0, 0] }).contains(":1: the file is UTF-16"))
        #expect(try slots(clean + clean.flatMap { [$0, 0] }).contains(":3: the line has a NUL"))
        #expect(try slots(clean + mark).contains(":3: the line has a byte order mark"))
    }

    @Test func `control characters of a user's text are escaped`() {
        #expect(Terminal.escaped("größe\n\u{1B}[2J\u{9B}") == #"größe\n\u{1B}[2J\u{009B}"#)
    }
}
