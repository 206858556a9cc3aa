internal import Archive
internal import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Size and modification time never stand for content, and the sharing of content stays hidden from steps.
@Suite struct ContentEvidenceTests {
    /// Rewrites a file in place and restores its time, fast enough to stay within one tick of the kernel's clock.
    private static func rewrite(_ path: String, with byte: UInt8) throws {
        let file = try FileDescriptor.open(path, O_WRONLY | O_CREAT, mode: 0o644)
        try file.writeAll([byte], name: path)
        let time = timespec(tv_sec: 1_000, tv_nsec: 5)
        try #require(futimens(file.number, [time, time]) == 0)
    }

    private static func digest(of name: String, in manifest: LayerManifest) -> Digest? {
        if case .file(_, let content) = manifest.entry(at: Array(name.utf8))?.kind { content.digest } else { nil }
    }

    @Test func `a scan finds a rewrite that follows the last one at once`() throws {
        let store = try TestStore()
        let path = store.root + "/mount"
        shell("mkdir \(path)")
        var known = FileDigests()
        for byte in UInt8(1)...20 {
            try Self.rewrite(path + "/file", with: byte)
            let scan = try DirectoryScan(of: path, known: known) { false }
            #expect(Self.digest(of: "file", in: scan.manifest) == Digest.of([byte]))
            known = scan.digests
        }
    }

    @Test func `a commit finds a rewrite that keeps size and time`() throws {
        let store = try TestStore()
        let lower = try store.layer("printf a > file; touch -d @1000.5 file")
        let upper = try store.layer(over: lower, "printf b > file; touch -d @1000.5 file")
        let manifest = try store.snapshots.manifest(of: #require(upper.layers.last).id)
        #expect(Self.digest(of: "file", in: manifest) == Digest.of("b".utf8))
    }

    @Test func `a derived layer shares no file with its origin`() throws {
        let store = try TestStore()
        let (lower, upper) = (try store.layer("echo 1 > old"), try store.layer("echo 2 > new"))
        for chain in [
            try DerivedSnapshots(in: store.snapshots, chargedTo: nil).diff(lower: lower, upper: upper), upper,
        ] {
            let view = try store.snapshots.view(of: chain, chargedTo: nil)
            #expect(output("stat -c %h \(view.path)/new") == "1\n")
        }
    }

    /// BuildKit 0.32 writes `security.capability` to its layers, and no other attribute.
    @Test(arguments: [PackedAttributes.all, .capabilities])
    func `an archive has the selected extended attributes`(attributes: PackedAttributes) throws {
        let store = try TestStore()
        let chain = try store.layer(
            """
            mkdir d; echo 1 > d/f; setfattr -n user.note -v 1 d d/f; setfattr -n trusted.note -v 1 d/f
            setfattr -n security.capability -v 0x0100000200040000000000000000000000000000 d/f
            """)
        var names: Set<String> = []
        _ = try LayerArchives(of: store.snapshots).exportTar(
            chain.layers[0].id, attributes: attributes, to: { _ in },
            headerWritten: { names.formUnion($0.attributes.map { String(decoding: $0.name, as: UTF8.self) }) })
        #expect(names.sorted() == ["security.capability"] + (attributes == .all ? ["trusted.note", "user.note"] : []))
    }
}
