package import Cluster
package import ClusterModel
internal import ContentStore
internal import Foundation
internal import ImageSource
internal import Interfaces
internal import Logging
internal import OCI
package import Registry
internal import SwiftProtobuf
internal import Tasks
internal import Transfer

extension PeerService {
    /// Sends a stored blob.
    package static let blob = Self(
        "blob", priority: .pull,
        queuePolicy: .keepalive((try? ShareMessage.waiting(true).proto.serializedBytes()) ?? []))
}

/// Sends blobs to the `BlobFetcher` of peers, and pulls those that this node owns from the registry.
package struct BlobServer: NodeComponent {
    private static let keepaliveInterval = Duration.seconds(3)
    /// The maximum time that a peer waits for a node which is itself waiting for the blob's owner.
    ///
    /// It breaks the deadlock of two nodes that have different views of the cluster and wait for each other.
    private static let followTimeout = Duration.seconds(6)
    /// The timeout for the request of the `blob` service, which occupies one of the transfer slots meanwhile.
    private static let requestTimeout = Duration.seconds(10)

    /// The time for which a peer may leave a message unread.
    var idleTimeout = TransferLimits().servingIdleTimeout
    private let fetcher: BlobFetcher
    private let registry: RegistryClient
    private let disk: GarbageCollector

    package init(fetcher: BlobFetcher, registry: RegistryClient, disk: GarbageCollector) {
        self.fetcher = fetcher
        self.registry = registry
        self.disk = disk
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.blob) { stream, _ in try await serveStored(stream) }
    }

    /// Serves the `blob` service, which waits for nothing but its caller.
    package func serveStored(_ stream: any PeerStream) async throws {
        guard case .fetch(let fetch) = try await ShareMessage(from: stream, within: Self.requestTimeout),
            let offset = Int64(exactly: fetch.offset)
        else { throw PeerCallError.malformed("an unexpected message") }
        if let reader = try? fetcher.content.reader(of: try fetch.blob.descriptor().digest) {
            try await send(from: offset, on: stream) { try reader.bytes(at: $0, count: $1) }
        } else {
            try await stream.refuse("it does not have the blob")
        }
        await stream.finish()
    }

    /// Serves a request for a blob that has arrived at the `image` service.
    func serve(_ fetch: Peerbuild_Peer_V1_ImageMessage.Fetch, _ stream: any PeerStream) async throws {
        let blob = try fetch.blob.descriptor()
        guard let offset = Int64(exactly: fetch.offset), offset <= blob.size else {
            return try await stream.refuse("offset \(fetch.offset) exceeds the blob's \(blob.size) bytes")
        }
        let origin = BlobDownload.Origin(
            scope: try PeerMessage.scope(fetch.scope), source: .registry([fetch.repository]))
        // A download ends after its blob is stored, so this order misses neither.
        let running = fetch.repository.isEmpty ? nil : fetcher.download(of: blob.digest, for: origin)
        if let reader = try? fetcher.content.reader(of: blob.digest) {
            guard reader.size - offset <= ShareMessage.payloadBytesMax else {
                return try await stream.send(ShareMessage.stored(true).proto)
            }
            return try await send(from: offset, on: stream) { try reader.bytes(at: $0, count: $1) }
        }
        if let running {
            let isArriving = running.isFromRegistry && (running.written > 0 || running.origin.scope == origin.scope)
            // After a stall, the requester tries its next source.
            return try await running.follow(in: origin.scope) {
                guard fetch.pull ? await Self.becomesFollowable(running) : isArriving else {
                    return try await stream.refuse("it is still waiting for the blob")
                }
                try await follow(running.file, from: offset, stream)
            }
        }
        guard fetch.pull else { return try await stream.refuse("it does not have the blob") }
        let hasResponded = try await fetcher.content.charging(disk.account(of: origin.scope)) {
            try await pull(blob, for: fetch, origin, from: offset, stream)
        }
        if !hasResponded { try await serve(fetch, stream) }
    }

    /// Pulls a blob as its owner and sends it; returns false if another download has just begun.
    private func pull(
        _ blob: Descriptor, for fetch: Peerbuild_Peer_V1_ImageMessage.Fetch, _ origin: BlobDownload.Origin,
        from offset: Int64, _ stream: any PeerStream
    ) async throws -> Bool {
        let reference = try Reference(parsing: "\(fetch.repository)@\(blob.digest)")
        let credentials = RequesterCredentials(
            stream: stream, scope: origin.scope, egress: PeerMessage.egress(fetch.egress),
            settings: SettingsID(rawValue: fetch.settings))
        let begun: (download: BlobDownload, isNew: Bool)
        do { begun = try fetcher.begin(blob, origin, isLimited: true, chargedTo: .current) } catch BlobFetchError.busy {
            try await stream.refuse("it is busy")
            return true
        }
        guard begun.isNew else { return false }
        let (download, file) = (begun.download, begun.download.file)
        let source = SharedSource(
            reference: reference,
            provider: RegistryBlobs(registry.repository(of: reference, credentials: credentials)),
            credentials: credentials)
        async let followed: Void = {
            defer { download.leave() }
            try await follow(file, from: offset, stream)
        }()
        do {
            // The pull outlives this requester for as long as others follow it.
            try await firstToEnd {
                try await fetcher.run(download, from: .registry(source, skipsOwners: true))
            } or: {
                try await download.abandoned.value
            }
        } catch {
            fetcher.logger.debug("cannot pull a blob for a peer", metadata: ["error": "\(error)"])
        }
        try await followed
        return true
    }

    /// Whether a download can be followed within `followTimeout`.
    private static func becomesFollowable(_ download: BlobDownload) async -> Bool {
        (try? await withTimeout(followTimeout) { try await download.followable.value }) != nil
    }

    /// Sends a blob while it is downloading; while no data arrives, a failed keepalive shows that the peer has left.
    private func follow(_ file: GrowingBlob, from offset: Int64, _ stream: any PeerStream) async throws {
        try await firstToEnd {
            do {
                try await send(from: offset, on: stream) { try await file.bytes(at: $0, count: $1) }
            } catch ContentStoreError.notFound {
                try await stream.refuse("it could not pull the blob")
            }
        } or: {
            while true {
                try await stream.send(ShareMessage.waiting(true).proto)
                try await Task.sleep(for: Self.keepaliveInterval)
            }
        }
    }

    /// Sends what `read` returns until that is empty, and gives up on a peer that does not read.
    private func send(
        from offset: Int64, on stream: any PeerStream, read: (_ offset: Int64, _ count: Int) async throws -> [UInt8]
    ) async throws {
        var position = offset
        while case let bytes = try await read(position, ShareMessage.payloadBytesMax), !bytes.isEmpty {
            try await send(.data(Data(bytes)), on: stream)
            fetcher.counters.add(\.layerBytesServed, UInt64(bytes.count))
            position += Int64(bytes.count)
        }
        try await send(.end(true), on: stream)
    }

    private func send(_ message: ShareMessage, on stream: any PeerStream) async throws {
        try await withTimeout(idleTimeout, orThrow: PeerCallError.idle(idleTimeout)) {
            try await stream.send(message.proto)
        }
    }
}

/// The credentials of the requesting peer's build, which are requested from that peer when the registry needs them.
private struct RequesterCredentials: CredentialSource {
    let stream: any PeerStream
    let scope: CacheScope
    let egress: [EgressRules]
    let settings: SettingsID?

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        switch try await reply(to: .credentialsHost(host)) {
        case .credentials(let found): RegistryCredentials(username: found.username, secret: found.secret)
        case .anonymous: nil
        default: throw ShareError.malformed("an unexpected response to a request for credentials")
        }
    }

    /// Unknown here: the default would ask for the password.
    func loginFingerprint(forHost host: String) -> Digest? { nil }

    func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        switch try await reply(to: .tokenRequest(PeerMessage.tokenRequest(request))) {
        case .token(let token): RegistryToken(text: token.text, lifetimeSeconds: Int64(token.lifetimeSeconds))
        case .noToken: nil
        default: throw ShareError.malformed("an unexpected response to a request for a token")
        }
    }

    private func reply(to message: ShareMessage) async throws -> ShareMessage {
        try await stream.send(message.proto)
        return try ShareMessage(decoding: await stream.receive())
    }
}
