import Cluster
import Exporters
import OCI
import Testing

@testable import Execution

struct ExportMessageTests {
    @Test func `a holder gets the coordinator's decisions about a save, and without them a secret image`() throws {
        var saving = ExportInput.Saving()
        (saving.ownHosts, saving.isSecret, saving.origins) = (["own.example:8443"], false, [1, 2])
        saving.privateImages = [try Reference(parsing: "private.example/base@\(Digest.of([1]))")]
        #expect(try PeerMessage.saving(PeerMessage.saving(saving)) == saving)
        #expect(try PeerMessage.saving(Peerbuild_Peer_V1_ExportRequest.Saving()).isSecret)
    }
}
