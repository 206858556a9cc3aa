internal import ClusterModel
internal import LLB
internal import Snapshots
internal import Testing

extension FileOperationsTests {
    /// Files of 1.3 MB with different contents, so that a mixed-up digest is detected.
    private static let equalSizes = """
        mkdir a b; for f in a/f a/g b/f b/g b/h; do head -c 1300000 /dev/urandom > $f; done; ln a/g a/twin; ln -s a link
        tar -cf b.tar -C b f
        """

    @Test(arguments: ["one copy", "through links", "copy over copy", "archive over copy", "file over copy"])
    func `the manifest of a copy has the content that was written last`(kind: String) async throws {
        let files = try Files()
        defer { files.close() }
        let written = made(Pb_FileAction()) {
            $0.mkfile.path = "/x/f"
            $0.mkfile.data = .init(repeating: 7, count: 1_300_000)
        }
        var actions =
            switch kind {
            case "one copy": [Self.copy("/", "/x")]
            case "through links": [Self.copy("/b", "/x"), Self.copy("/link/f", "/to-x/g")]
            case "copy over copy": [Self.copy("/a", "/x"), Self.copy("/b", "/x")]
            case "file over copy": [Self.copy("/a", "/x"), written]
            default: [Self.copy("/a", "/x"), Self.copy("/b.tar", "/x") { $0.attemptUnpackDockerCompatibility = true }]
            }
        if actions.count == 2 { (actions[0].output, actions[1].input) = (-1, 2) }
        let inputs = [try files.tree("mkdir x; ln -s x to-x"), try files.tree(Self.equalSizes)]
        let result = try #require(try await files.run(actions, inputs))
        #expect(result.layers.count == 2)
        #expect(try LayerInspector(of: files.snapshots).verify(result.layers[1].id).isEmpty)
        let (copy, source) = ["one copy": ("x/a/twin", "a/g"), "through links": ("x/g", "a/f")][kind] ?? ("x/f", "b/f")
        let expected = kind == "file over copy" ? "head -c 1300000 /dev/zero | tr '\\0' '\\7'" : "cat \(source)"
        #expect(try files.look(result, "cksum < \(copy)") == files.look(inputs[1], "\(expected) | cksum"))
    }

    @Test func `a copy keeps the digests of its source, so corruption remains detectable`()
        async throws
    {
        let files = try Files()
        defer { files.close() }
        let source = try files.tree(Self.equalSizes)
        let stored = try #require(try files.snapshots.storedPath(of: "a/f", in: source.layers[0].id))
        _ = try files.look(source, "printf damage | dd of='\(stored)' conv=notrunc status=none")
        let result = try #require(try await files.run([Self.copy("/a", "/x")], [.scratch, source]))
        #expect(try LayerInspector(of: files.snapshots).verify(result.layers[0].id).count == 1)
    }

    @Test func `directory metadata is preserved in a copy of many files`() async throws {
        let files = try Files()
        defer { files.close() }
        let source = try files.tree(
            """
            for d in $(seq 20); do mkdir -p t/$d/in t/$d/empty; for f in $(seq 12); do echo $d $f > t/$d/in/$f; done; done
            chmod 2750 t/*/in; chown 3:4 t/*/in/1; find t -exec touch -d @1000000000 {} +
            """)
        let result = try await files.run([Self.copy("/t", "/t")], [.scratch, source])
        let list = "find t/* -printf '%p %m %U:%G %T@\\n' | sort; cat t/*/in/*"
        #expect(try files.look(result, list) == files.look(source, list))
    }
}
