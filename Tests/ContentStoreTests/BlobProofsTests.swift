import ContentStore
import Foundation
import OCI
import Tasks
import Testing

@Suite struct BlobProofsTests {
    private struct Guest: DiskAccount {
        let scopePath = "shop/guest-1"
        let isUntrusted = true
        let untrustedTenant: String? = "shop/*"
        let limit: DiskShareError? = nil

        func charge(_ bytes: Int64) {}
        func release(_ bytes: Int64) {}
        func stored(_ path: String, bytes: Int64) {}
        func used(_ path: String) {}
        func refresh() {}
    }

    @Test func `the proofs of untrusted builds count for all, and displace only each other`() throws {
        let directory = NSTemporaryDirectory() + "peerbuild-proofs-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        let all = (0..<20).map { BlobProof.supplied(Digest.of([]), by: "registry/\($0)") }
        let proofs = BlobProofs(path: directory + "/proofs", generationMax: 4)
        proofs.insert(all[0])
        DiskWrite.$account.withValue(Guest()) { for proof in all.dropFirst() { proofs.insert(proof) } }
        #expect([0, 1, 19].map { proofs.contains(all[$0]) } == [true, false, true])
        // As for a guest on another node.
        for proof in all.dropFirst() {
            proofs.insert(proof, isUntrusted: true)
            #expect(proofs.contains(proof, isUntrusted: true))
        }
        #expect(proofs.contains(all[0]))
    }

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
