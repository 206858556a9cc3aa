internal import Cluster
package import ClusterModel
internal import ContentStore
internal import ImageSource
internal import Interfaces
internal import Logging
internal import OCI
internal import Registry
internal import Tasks
internal import Worker

/// Serves peers: what is here, what is arriving, and what this node gets for all of them.
extension ImageShare {
    /// Answers one question for a blob, or for what a reference was lately.
    package func serve(_ stream: any PeerStream) async throws {
        guard let first = try await stream.receive() else { return }
        switch try ShareMessage(decoding: first) {
        case .fetch(let fetch): try await serve(fetch, stream)
        case .resolve(let text, let credentialsHashes): try await resolution(of: text, to: credentialsHashes, stream)
        default: throw PeerCallError.malformed("a message out of turn")
        }
        await stream.finish()
    }

    private func serve(_ fetch: ShareMessage.Fetch, _ stream: any PeerStream) async throws {
        let blob = fetch.blob
        // `ShareMessage` bounds the blob's size, not this.
        guard let offset = Int64(exactly: fetch.offset), offset <= blob.size else {
            return try await refuse("byte \(fetch.offset) is behind the \(blob.size) bytes of the blob", stream)
        }
        if content.contains(blob.digest) { return try await send(blob.digest, from: offset, on: stream) }
        if let transfer = transfer(of: blob.digest) {
            guard fetch.mode == .get ? await becomesFollowable(transfer) : transfer.isFromRegistry else {
                return try await refuse("it waits for the blob itself", stream)
            }
            return try await follow(transfer, blob.digest, from: offset, stream)
        }
        guard fetch.mode == .get else { return try await refuse("it does not have the blob", stream) }
        guard !isBusy else { return try await refuse("it is busy", stream) }
        let plan = plan(for: blob.digest, skipsOwners: true)
        let (transfer, isLeader) = try begin(blob, plan)
        guard isLeader else { return try await serve(fetch, stream) }
        let reference = try Reference(parsing: "\(fetch.repository)@\(blob.digest)")
        let credentials = RequesterCredentials(stream: stream)
        let source = SharedSource(
            reference: reference,
            provider: RegistryBlobs(registry.repository(of: reference, credentials: credentials)),
            credentials: credentials)
        // The pull goes on when this requester goes away: others may follow it.
        async let led: Void = lead(transfer, blob, plan, source)
        async let followed: Void = follow(transfer, blob.digest, from: offset, stream)
        do { try await led } catch { logger.debug("cannot get a blob for a peer", metadata: ["error": "\(error)"]) }
        try await followed
    }

    /// Whether a flight can be followed within the limit.
    private func becomesFollowable(_ transfer: InFlightBlob) async -> Bool {
        do {
            try await withTimeout(Self.followTimeout, orThrow: ShareError.stalled) {
                try await transfer.waitUntilFollowable()
            }
            return true
        } catch {
            return false
        }
    }

    private func refuse(_ reason: String, _ stream: any PeerStream) async throws {
        try await stream.send(ShareMessage.refused(reason).proto)
    }

    /// Sends the rest of a blob that is here.
    private func send(_ digest: Digest, from offset: Int64, on stream: any PeerStream) async throws {
        let reader = try content.reader(of: digest)
        var position = offset
        while position < reader.size {
            let bytes = try reader.bytes(at: position, count: ShareMessage.payloadBytesMax)
            position += Int64(bytes.count)
            try await send(bytes, on: stream)
        }
        try await stream.send(ShareMessage.end.proto)
    }

    private func send(_ bytes: [UInt8], on stream: any PeerStream) async throws {
        try await stream.send(ShareMessage.bytes(bytes).proto)
        counters.add(\.layerBytesServed, UInt64(bytes.count))
    }

    /// Sends a blob while it arrives.
    private func follow(
        _ transfer: InFlightBlob, _ blob: Digest, from offset: Int64, _ stream: any PeerStream
    ) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                while true {
                    try await stream.send(ShareMessage.waiting.proto)
                    try await Task.sleep(for: Self.keepaliveInterval)
                }
            }
            defer { group.cancelAll() }
            var position = offset
            while true {
                let outcome = await transfer.progress(beyond: position)
                try Task.checkCancellation()
                if outcome == false { return try await refuse("it could not get the blob", stream) }
                if outcome == true { return try await send(blob, from: position, on: stream) }
                guard let bytes = try transfer.writer.bytes(at: position, count: ShareMessage.payloadBytesMax),
                    !bytes.isEmpty
                else { continue }
                position += Int64(bytes.count)
                try await send(bytes, on: stream)
            }
        }
    }

    private func resolution(of text: String, to credentialsHashes: [Digest], _ stream: any PeerStream) async throws {
        let reference = try Reference(parsing: text)
        guard let recent = await resolutions.recent(reference, to: Set(credentialsHashes.map(CredentialsHash.init(digest:)))) else {
            return try await refuse("it has not resolved the reference for these logins", stream)
        }
        let age = UInt32(clamping: recent.age.components.seconds)
        try await stream.send(ShareMessage.resolution(recent.descriptor, ageSeconds: age).proto)
    }
}

/// The logins of the build that a peer asks for, asked of that peer when the registry wants one.
private struct RequesterCredentials: CredentialSource {
    let stream: any PeerStream

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        guard case .login(let login) = try await reply(to: .credentialsRequest(host: host)) else {
            throw ShareError.malformed("no login when it was asked for one")
        }
        return login
    }

    func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        guard case .token(let token) = try await reply(to: .tokenRequest(request)) else {
            throw ShareError.malformed("no token when it was asked for one")
        }
        return token
    }

    private func reply(to message: ShareMessage) async throws -> ShareMessage {
        try await stream.send(message.proto)
        guard let bytes = try await stream.receive() else { throw ShareError.ended }
        return try ShareMessage(decoding: bytes)
    }
}
