internal import Cluster
internal import Foundation
internal import Interfaces
internal import OCI
internal import SwiftProtobuf

/// A message of the `image` peer service.
enum ShareMessage: Equatable {
    /// An initial message: requests the blob from `offset` on.
    case fetch(Fetch)
    /// The server does not have the blob and will not pull it, for this reason.
    case refused(String)
    /// The server needs the requester's credentials for a registry host.
    case credentialsRequest(host: String)
    /// The response to `credentialsRequest`; nil means anonymous.
    case registryCredentials(RegistryCredentials?)
    /// The server needs a token from the requester's client.
    case tokenRequest(RegistryTokenRequest)
    /// The response to `tokenRequest`; nil if the client provides none.
    case token(RegistryToken?)
    /// A keepalive: the server is pulling the blob and has no data yet.
    case waiting
    case bytes([UInt8])
    case end
    /// An initial message: requests a recent resolution of a reference that was public or used these credentials.
    case resolve(String, credentialsHashes: [Digest])
    case resolution(Descriptor, ageSeconds: UInt32)

    enum Mode {
        /// Send the blob only if it is stored or currently being pulled from the registry.
        case hold
        /// Pull the blob for the cluster if it is not stored.
        case get
    }

    struct Fetch: Equatable {
        var mode: Mode
        var blob: Descriptor
        var offset: UInt64
        /// The `HOST/REPOSITORY` that has the blob.
        var repository: String
    }

    static let shortTextBytesMax = 1024
    static let payloadBytesMax = 512 << 10
    /// The maximum number of credentials for one reference: those of a registry and its mirrors.
    static let credentialsHashesMax = 64

    var proto: Peerbuild_Peer_V1_ImageMessage {
        var message = Peerbuild_Peer_V1_ImageMessage()
        switch self {
        case .fetch(let fetch):
            message.fetch = .with {
                ($0.pull, $0.blob) = (fetch.mode == .get, Self.blob(fetch.blob))
                ($0.offset, $0.repository) = (fetch.offset, fetch.repository)
            }
        case .refused(let reason):
            message.refused = String(decoding: reason.utf8.filter { $0 >= 32 }.prefix(512), as: UTF8.self)
        case .credentialsRequest(let host): message.credentialsHost = host
        case .registryCredentials(nil): message.anonymous = true
        case .registryCredentials(let registryCredentials?):
            message.credentials = .with {
                ($0.username, $0.secret) = (registryCredentials.username, registryCredentials.secret)
            }
        case .tokenRequest(let request): message.tokenRequest = PeerMessage.tokenRequest(request)
        case .token(nil): message.noToken = true
        case .token(let token?):
            message.token = .with {
                ($0.text, $0.lifetimeSeconds) = (token.text, UInt32(clamping: token.lifetimeSeconds))
            }
        case .waiting: message.waiting = true
        case .bytes(let bytes): message.data = Data(bytes)
        case .end: message.end = true
        case .resolve(let reference, let credentialsHashes):
            message.resolve.reference = reference
            message.resolve.credentialsHashes = credentialsHashes.prefix(Self.credentialsHashesMax).map {
                Data($0.bytes)
            }
        case .resolution(let descriptor, let age):
            message.resolution = .with { ($0.blob, $0.ageSeconds) = (Self.blob(descriptor), age) }
        }
        return message
    }

    init(decoding bytes: [UInt8]) throws {
        switch try Peerbuild_Peer_V1_ImageMessage(serializedBytes: bytes).kind {
        case .fetch(let fetch):
            self = .fetch(
                Fetch(
                    mode: fetch.pull ? .get : .hold, blob: try Self.descriptor(fetch.blob), offset: fetch.offset,
                    repository: try Self.text(fetch.repository)))
        case .refused(let reason): self = .refused(try Self.text(reason))
        case .credentialsHost(let host): self = .credentialsRequest(host: try Self.text(host))
        case .anonymous: self = .registryCredentials(nil)
        case .credentials(let registryCredentials):
            self = .registryCredentials(
                RegistryCredentials(username: registryCredentials.username, secret: registryCredentials.secret))
        case .tokenRequest(let request): self = .tokenRequest(PeerMessage.tokenRequest(request))
        case .noToken: self = .token(nil)
        case .token(let token):
            self = .token(RegistryToken(text: token.text, lifetimeSeconds: Int64(token.lifetimeSeconds)))
        case .waiting: self = .waiting
        case .data(let data): self = .bytes([UInt8](data))
        case .end: self = .end
        case .resolve(let query) where query.credentialsHashes.count <= Self.credentialsHashesMax:
            self = .resolve(
                try Self.text(query.reference), credentialsHashes: try query.credentialsHashes.map(PeerMessage.digest))
        case .resolution(let found): self = .resolution(try Self.descriptor(found.blob), ageSeconds: found.ageSeconds)
        case .resolve, nil: throw PeerCallError.malformed("an invalid message about an image")
        }
    }

    private static func text(_ text: String) throws -> String {
        try PeerMessage.text(text, bytesMax: shortTextBytesMax)
    }

    private static func blob(_ blob: Descriptor) -> Peerbuild_Peer_V1_Blob {
        .with { ($0.mediaType, $0.digest, $0.size) = (blob.mediaType, Data(blob.digest.bytes), blob.size) }
    }

    private static func descriptor(_ blob: Peerbuild_Peer_V1_Blob) throws -> Descriptor {
        guard blob.size >= 0 else { throw PeerCallError.malformed("a blob of \(blob.size) bytes") }
        return Descriptor(
            mediaType: try text(blob.mediaType), digest: try PeerMessage.digest(blob.digest), size: blob.size)
    }
}
