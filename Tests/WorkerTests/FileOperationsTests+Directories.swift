internal import Admission
internal import ClusterModel
internal import Files
internal import Foundation
internal import Interfaces
internal import LLB
internal import Snapshots
internal import Testing

@testable import Worker

/// Copies whose new directories are written from the source's manifests.
extension FileOperationsTests {
    /// Directories that qualify, and others with hard links, attributes, a FIFO or an extreme time.
    private static let mixed = """
        mkdir -p t/plain/in/empty t/links/in t/twin t/marked/in t/special t/late; cd t
        for n in $(seq 300); do seq $n > plain/in/f$n; done
        seq 200000 > plain/large; : > plain/none; truncate -s 1M plain/sparse; echo x > plain/$(printf 'q\\377')
        ln -s in/f1 plain/link; chown -h 3:4 plain/link plain/in/f2 plain/in; chmod 6750 plain/in/f2
        chown 0:9 plain; chmod 2555 plain; chmod 1777 plain/in/empty
        echo a > links/a; ln links/a twin/a; echo b > links/in/b; echo top > top
        echo c > marked/c; setfattr -n user.a -v b marked/c; echo d > marked/in/d
        mkfifo special/pipe; echo e > late/e; touch -d @4000000000 late/e
        """
    /// Grants user 5 read access to new entries.
    private static let defaultACL =
        "0x0200000001000700ffffffff020005000500000004000500ffffffff10000500ffffffff20000500ffffffff"

    @Test func `a copy of deeply nested directories does not overflow the stack`() async throws {
        DescriptorLimit.raise()
        let files = try Files()
        defer { files.close() }
        let path = String(repeating: "a/", count: 1_300)
        let source = try files.tree("mkdir -p \(path); echo deep > \(path)f")
        // The directories exist in the target, so they are not written from the manifest.
        let result = try await files.run([Self.copy("/", "/")], [files.tree("mkdir -p \(path)"), source])
        let content = try files.look(result, "cat \(path)f")
        #expect(content == "deep\n")
    }

    @Test(arguments: ["scratch", "overrides", "setgid", "ACL", "existing", "recreated", "two layers", "itself"])
    func `a copy from manifests gives the same layer as a copy through the mount`(kind: String) async throws {
        let files = try Files()
        defer { files.close() }
        var source = try files.tree(Self.mixed)
        if kind == "two layers" {
            let upper = try files.tree("mkdir -p t/plain/in; echo new > t/plain/in/f7; echo more > t/plain/in/g")
            source = LayerChain(source.layers + upper.layers)
        }
        let script =
            switch kind {
            case "setgid": "mkdir x; chown 1:2 x; chmod 2775 x"
            case "ACL": "mkdir x; setfattr -n system.posix_acl_default -v \(Self.defaultACL) x"
            case "existing", "recreated": "mkdir -p x/plain/in x/links; echo old | tee x/plain/old > x/plain/in/f1"
            default: "true"
            }
        let inputs = [try files.tree(script), source]
        var copy = Self.copy("/t", "/x")
        var before: [Pb_FileAction] = []
        switch kind {
        case "overrides":
            copy.copy.modeStr = "u=rwX,go=rX"
            copy.copy.timestamp = 5_000_000_007
            copy.copy.owner.user.byID = 42
        case "recreated":
            before = [made(Pb_FileAction()) { ($0.output, $0.rm.path) = (-1, "/x/plain") }]
            copy.input = 2
        case "itself": (copy.copy.src, copy.copy.dirCopyContents) = ("/t/plain", false)
        default: break
        }
        let direct = try #require(try await files.run(before + [copy], inputs)?.layers.last)
        #expect(try LayerInspector(of: files.snapshots).verify(direct.id).isEmpty)
        // A filter makes every file pass through the mount.
        copy.copy.excludePatterns = ["absent"]
        let mounted = try #require(try await files.run(before + [copy], inputs)?.layers.last)
        #expect(direct.id == mounted.id)
        #expect(!files.snapshots.isPinned(source.layers[0].id))
    }

    /// buildkitd (73ed6825c, August 2026) gave these modes and owners for `COPY`, `WORKDIR` and `ADD`.
    @Test(arguments: [
        ("chgrp 44 x; chmod 2775 x", false, "2755 0:44", "2755 0:0"),
        ("chgrp 44 x; chmod 2775 x", true, "2755 5:6", "2755 0:0"),
        ("chgrp 44 x", true, "755 5:6", "755 0:0"),
        (
            "setfattr -n system.posix_acl_default -v \(defaultACL.dropLast(16))20000000ffffffff x", false, "750 0:0",
            "750 0:0"
        ),
    ])
    func `new parent directories inherit a setgid bit, its group and a default ACL`(
        parent: String, hasOwner: Bool, expected: String, unlisted: String
    ) async throws {
        let files = try Files()
        defer { files.close() }
        let inputs = [try files.tree("mkdir x; \(parent)"), try files.tree("mkdir d; echo > d/f; tar cf a.tar d/f")]
        let owner = made(Pb_ChownOpt()) { if hasOwner { ($0.user.byID, $0.group.byID) = (5, 6) } }
        var copy = Self.copy("/d/f", "/x/a/b/f")
        var add = Self.copy("/a.tar", "/x/a/b") { $0.attemptUnpackDockerCompatibility = true }
        var mkdir = made(Pb_FileAction()) {
            ($0.mkdir.path, $0.mkdir.mode, $0.mkdir.makeParents) = ("/x/a/b", 0o755, true)
        }
        (copy.copy.owner, add.copy.owner, mkdir.mkdir.owner) = (owner, owner, owner)
        for action in [copy, mkdir, add] {
            let result = try await files.run([action], inputs)
            #expect(try files.look(result, "stat -c '%a %u:%g' x/a x/a/b") == "\(expected)\n\(expected)\n")
            guard action == add else { continue }
            #expect(try files.look(result, "stat -c '%a %u:%g' x/a/b/d") == "\(unlisted)\n")
        }
    }

    @Test func `only files outside of plain new directories pass through the mount`() throws {
        let files = try Files()
        defer { files.close() }
        let source = try files.tree(Self.mixed)
        let work = try files.snapshots.prepare(over: .scratch, chargedTo: nil)
        defer { files.snapshots.discard(work) }
        var copied = CopiedContents()
        try FileActions(tree: RootedTree(work.path), quota: WriteQuota(nil)).copy(
            Self.copy("/t", "/").copy, from: files.snapshots.tree(of: source), in: files.snapshots, owner: nil,
            before: .nothing, copied: &copied)
        let paths = copied.files.keys.map { String(decoding: $0, as: UTF8.self) }
        #expect(paths.sorted() == ["late/e", "links/a", "marked/c", "top", "twin/a"])
    }

    @Test(arguments: ["rm $f", "truncate -s 1 $f", "rm $f; mkdir $f"])
    func `a missing or truncated file that ADD reads is reported as damage`(damage: String) async throws {
        let files = try Files()
        defer { files.close() }
        let source = try files.tree("mkdir d; echo text > d/f")
        let stored = try #require(try files.snapshots.storedPath(of: "d/f", in: source.layers[0].id))
        _ = try files.look(source, "f=\(stored); \(damage)")
        do {
            _ = try await files.run(
                [Self.copy("/d/f", "/x") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, source])
            Issue.record("the copy succeeded")
        } catch SnapshotError.corruptLayer(let layer, _) {
            #expect(layer == source.layers[0].id)
        }
    }

    @Test func `a copied directory counts against the disk limit`() async throws {
        let files = try Files()
        defer { files.close() }
        let source = try files.tree("mkdir d; head -c 2000000 /dev/urandom > d/f")
        let limit = StepDiskLimit(bytes: 1 << 20)
        let context = made(OperationContext()) { $0.diskLimit = limit }
        let op = made(Pb_FileOp()) { $0.actions = [Self.copy("/", "/x")] }
        await #expect(throws: OperationError.limitExceeded(.disk(limit), arguments: [], code: nil)) {
            try await FileOperations(snapshots: files.snapshots).execute(
                op, inputs: [.scratch, source], context: context)
        }
    }
}
