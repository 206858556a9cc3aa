internal import ClusterModel
internal import Dispatch
internal import Files
internal import Glibc
internal import OCI
internal import Testing

@testable internal import Snapshots

/// When mounts share, rearrange and replace the directories of metacopy files.
@Suite(.enabled(if: TestStore.hasMetacopy)) struct LowerStackTests {
    private let store: TestStore
    private let base: LayerChain
    private let left: LayerChain
    private let right: LayerChain

    init() throws {
        store = try TestStore()
        base = try store.layer("mkdir d many; echo base > d/f; cd many; touch $(seq 100)")
        left = try store.layer(over: base, "seq 99999 > d/left; echo left > d/f")
        right = try store.layer(over: base, "seq 99999 > d/right; echo right > d/f")
    }

    private var stacksOfBase: [LowerStack] {
        store.snapshots.lowerDirectories.existing(of: base.layers[0].id).map(\.stack)
    }

    private func run(_ script: String, in chain: LayerChain, of snapshots: SnapshotStore? = nil) throws -> String {
        let view = try (snapshots ?? store.snapshots).view(of: chain)
        defer { view.release() }
        return output("cd \(view.path); { \(script); } | xargs")
    }

    @Test func `alternating mounts create no file again, even after a restart`() throws {
        let births = "stat -c %i-%w d/* many/1"
        let first = try [left, right, base].map { try run(births, in: $0) }
        #expect(try [left, right, base].map { try run(births, in: $0) } == first)
        _ = try run("true", in: right)
        #expect(stacksOfBase.count == 1)
        let restarted = try SnapshotStore(root: store.snapshots.root)
        #expect(try [left, right, base].map { try run(births, in: $0, of: restarted) } == first)
    }

    @Test func `concurrent mounts share a stack unless they differ in a large layer`() throws {
        let small = try ["echo 1 > d/f", "echo 2 > d/f"].map { try store.layer(over: left, $0) }
        var views = try (small + [left]).map(store.snapshots.view)
        #expect(stacksOfBase.count == 1)
        views.append(try store.snapshots.view(of: right))
        #expect(stacksOfBase.count == 2)
        #expect(views.map { output("cat \($0.path)/d/f") } == ["1\n", "2\n", "left\n", "right\n"])
    }

    @Test func `a descriptor that outlives its mount shows no files of a later mount`() throws {
        let work = try store.snapshots.prepare(over: base)
        let kept = try FileDescriptor.directory(work.path + "/d")
        store.snapshots.discard(work)
        #expect(try run("ls d", in: right) == "f right\n")
        #expect(try kept.names("d") == [Array("f".utf8)])
    }

    @Test(arguments: [("rm 0/d/left", 1), ("chmod 600 1.hidden/0/d/f", 0), (": > 0/d/extra", 0), ("chown 7 1/d", 1)])
    func `damage to a stack is found in the layer that it belongs to`(damage: String, level: Int) throws {
        _ = try run("true", in: left)
        shell("cd \(stacksOfBase[0].path); t=$(stat -c %y 0/d); \(damage); touch -d \"$t\" 0/d")
        #expect(try left.layers.map { try store.inspector.verify($0.id).isEmpty } == [level != 0, level != 1])
    }

    @Test func `the node does not take a file whose content is lost for one that does not exist`() throws {
        let view = try store.snapshots.view(of: base)
        defer { view.release() }
        shell("rm \(try store.stored("d/f", in: base.layers[0].id))")
        let error = #expect(throws: SystemError.self) { try RootedTree(view.path).open("/d/f", O_RDONLY) }
        #expect(error?.code == EIO)
    }

    @Test func `concurrent mounts show their own layers, and verification finds no damage meanwhile`() {
        DispatchQueue.concurrentPerform(iterations: 300) { turn in
            let (chain, text) = [(base, "base\n"), (left, "left\n"), (right, "right\n")][turn % 3]
            let view = try? store.snapshots.view(of: chain)
            #expect(view.flatMap { FileDescriptor.text(at: $0.path + "/d/f") } == text)
            view?.release()
            for layer in chain.layers { #expect((try? store.inspector.verify(layer.id)) == []) }
        }
    }

    @Test(arguments: ["rm -r $PWD", "rm -r 0", "rm -r 1", "rm -r 0/d", "rm 0/d/left"])
    func `a stack that cannot be rearranged is made again`(damage: String) throws {
        _ = try run("true", in: left)
        shell("cd \(stacksOfBase[0].path); \(damage)")
        #expect(try run("ls d; cat d/f", in: right) == "f right right\n")
        #expect(try run("ls d; cat d/f", in: left) == "f left left\n")
    }
}
