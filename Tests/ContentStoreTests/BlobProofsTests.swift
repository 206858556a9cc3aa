import ContentStore
import Foundation
import OCI
import Testing

@Suite struct BlobProofsTests {
    @Test func `proofs survive a restart and an interrupted write, and unused ones are dropped`() throws {
        let path = NSTemporaryDirectory() + "peerbuild-proofs-" + UUID().uuidString
        defer { for file in [path, path + ".old"] { try? FileManager.default.removeItem(atPath: file) } }
        let all = (0..<20).map { BlobProof.supplied(Digest.of([]), by: "registry/\($0)") }
        try Data([1, 2, 3]).write(to: URL(fileURLWithPath: path))
        for proof in all {
            let proofs = BlobProofs(path: path, generationMax: 4)
            proofs.insert(proof)
            #expect(proofs.contains(all[0]))
        }
        let proofs = BlobProofs(path: path, generationMax: 4)
        #expect(!proofs.contains(all[1]))
        #expect(proofs.contains(all[19]))
        #expect(try Data(contentsOf: URL(fileURLWithPath: path + ".old")).count == 4 * Digest.byteCount)
    }
}
