package import Cluster
internal import ClusterModel
internal import Foundation
internal import OCI
internal import SwiftProtobuf
internal import Tasks

/// A message of the peer services `image` and `blob`; `peer.proto` describes the cases.
///
/// A call starts with `fetch`, `resolve` or `proofs`.
package typealias ShareMessage = Peerbuild_Peer_V1_ImageMessage.OneOf_Kind

extension ShareMessage {
    static let shortTextBytesMax = 1024
    static let payloadBytesMax = 512 << 10
    /// The maximum number of credentials for one reference: those of a registry and its mirrors.
    static let credentialsHashesMax = 64
    /// The maximum number of proofs in a message, which are all about one blob.
    static let proofsMax = 16

    package var proto: Peerbuild_Peer_V1_ImageMessage { .with { $0.kind = self } }

    /// Decodes a message and checks its texts; throws `ShareError.ended` for the end of a stream.
    package init(decoding bytes: [UInt8]?) throws {
        guard let bytes else { throw ShareError.ended }
        let invalid = PeerCallError.malformed("an invalid message about an image")
        guard let message = try Peerbuild_Peer_V1_ImageMessage(serializedBytes: bytes).kind else { throw invalid }
        var text = ""
        switch message {
        case .fetch(let fetch): text = fetch.repository
        case .refused(let value), .credentialsHost(let value): text = value
        case .resolve(let query):
            guard query.credentialsHashes.count <= Self.credentialsHashesMax else { throw invalid }
            text = query.reference
        case .proofs(let proofs): guard proofs.digests.count <= Self.proofsMax else { throw invalid }
        default: break
        }
        _ = try PeerMessage.text(text, bytesMax: Self.shortTextBytesMax)
        self = message
    }

    /// Receives a message; throws `ShareError.stalled` after `timeout`.
    init(from stream: any PeerStream, within timeout: Duration) async throws {
        let bytes = try await withTimeout(timeout, orThrow: ShareError.stalled) { try await stream.receive() }
        try self.init(decoding: bytes)
    }
}

extension PeerDialer {
    /// Returns the first reply of a peer's `image` service to a message; nil if the call fails.
    func exchange(_ message: ShareMessage, with peer: PeerID, timeout: Duration) async -> ShareMessage? {
        try? await withStream(.image, to: peer, timeout: timeout) { stream in
            try await stream.send(message.proto)
            return try ShareMessage(decoding: await stream.receive())
        }
    }
}

extension PeerStream {
    /// Tells the caller of `image` or `blob` why its request is not served.
    func refuse(_ reason: String) async throws { try await send(ShareMessage.refused(reason).proto) }
}

extension Peerbuild_Peer_V1_Blob {
    /// Decodes the descriptor and checks its fields.
    func descriptor() throws -> Descriptor {
        guard size >= 0 else { throw PeerCallError.malformed("a blob of \(size) bytes") }
        let type = try PeerMessage.text(mediaType, bytesMax: ShareMessage.shortTextBytesMax)
        return Descriptor(mediaType: type, digest: try PeerMessage.digest(digest), size: size)
    }
}
