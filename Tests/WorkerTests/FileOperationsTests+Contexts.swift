internal import ClusterModel
internal import LLB
internal import Snapshots
internal import Testing

extension FileOperationsTests {
    /// GNU gzip 1.12 refuses a file with a second link; BuildKit v0.33 gives a copied file one.
    @Test func `Many files of a client's directory are copied whole, and each copy has one link`() async throws {
        let files = try Files()
        defer { files.close() }
        let made = try files.tree("for n in $(seq 300); do seq $n 9000 > f$n; done; ln f1 f300b")
        let source = files.snapshots.contentPath(of: made.layers[0].id)
        let context = LayerChain([try files.snapshots.importDirectory(source).layer])
        let copied = try await files.run([Self.copy("/", "/") { $0.dirCopyContents = true }], [.scratch, context])
        #expect(try files.look(copied, "cat f* | md5sum") == files.look(made, "cat f* | md5sum"))
        let plain = try files.tree("mkdir d; echo text > d/f")
        let inner = try files.snapshots.importDirectory(files.snapshots.contentPath(of: plain.layers[0].id) + "/d")
        let one = try await files.run([Self.copy("/f", "/")], [.scratch, LayerChain([inner.layer])])
        #expect(try files.look(one, "stat -c %h f") == "1\n")
    }
}
