import Cluster
import Exporters
import Foundation
import Interfaces
import OCI
import SwiftProtobuf
import Testing

@testable import Execution

/// Attestation statements that are sent to the exporting node.
struct StatementMessageTests {
    @Test func `statements survive a round trip with the digests of their predicates`() throws {
        let draft = StatementDraft(
            name: "a.json", predicateType: "t",
            predicate: Descriptor(mediaType: "application/json", digest: Digest.of([1]), size: 9),
            subjects: [.exported(name: "x"), .named("n", digests: ["sha1": "ab"])], isInlineOnly: true, isCoreSBOM: true
        )
        let bytes: [UInt8] = try PeerMessage.statement(draft).serializedBytes()
        var message = try Peerbuild_Peer_V1_ExportRequest.Statement(serializedBytes: bytes)
        #expect(try PeerMessage.statements([message]) == [draft])
        #expect(throws: PeerCallError.self) {
            try PeerMessage.statements([Peerbuild_Peer_V1_ExportRequest.Statement](repeating: message, count: 2_000))
        }
        message.predicate = message.predicate.dropLast()
        #expect(throws: PeerCallError.self) { try PeerMessage.statements([message]) }
    }
}
