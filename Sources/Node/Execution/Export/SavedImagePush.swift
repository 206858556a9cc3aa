package import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Exporters
internal import Foundation
internal import GoFormats
internal import ImageSource
package import Interfaces
internal import OCI
internal import Registry
internal import Solver
internal import SwiftProtobuf
internal import Synchronization

/// Copies saved images to registries, byte for byte, here or through the `export` service.
package final class SavedImagePush: Sendable {
    /// An upload reports its progress each time that it has sent this much.
    private static let reportBytes: Int64 = 32_000_000

    private let runner: ExportRunner
    private let dialer: any PeerDialer
    private let index: any SavedImageIndex
    private let blobs: any SavedBlobReader
    /// The sessions of the pushes that holders run for this node.
    private let delegated: Mutex<[Requester: any StepSession]> = Mutex([:])

    package init(_ exports: PeerExportService, index: any SavedImageIndex, blobs: any SavedBlobReader) {
        runner = exports.runner
        dialer = exports.dialer
        self.index = index
        self.blobs = blobs
    }

    /// Pushes from this node if it is a holder, else from another holder, and else by fetching the blobs.
    package func push(
        _ push: ImagePush, progress: @escaping @Sendable (String) -> Void
    )
        async throws
    {
        // Other machines cannot reach a registry on this node's loopback interface.
        let isReachable = !RegistryClient.isLoopback(push.destination.host) || dialer.sharesLoopback
        let canDelegate = isReachable && !push.image.holders.contains(dialer.selfID)
        for holder in push.image.holders where canDelegate && dialer.mayGetCredentials(holder) {
            progress("pushing from node \(dialer.name(of: holder))")
            do { return try await self.push(push, at: holder, progress) } catch {
                try Task.checkCancellation()
                progress("node \(dialer.name(of: holder)) could not push the image: \(error)")
            }
        }
        progress("pushing from node \(dialer.name(of: dialer.selfID))")
        try await runner.fetcher.charging(push.clientScope) { try await self.upload(push, egress: [], progress) }
    }

    /// Pushes from this node.
    ///
    /// `egress` has the rules of the node that asked for the push, which apply in addition to this node's.
    private func upload(
        _ push: ImagePush, egress: [EgressRules], _ progress: @escaping @Sendable (String) -> Void
    ) async throws {
        let image = push.image
        let reported = Mutex<[String: Int64]>([:])
        let writer = ImageWriter(
            loader: runner.loader, registry: runner.registry, credentials: PushCredentials(push: push, egress: egress),
            blobFetcher: { [blobs] in
                try await blobs.fetch($0, of: image)
                return true
            },
            progress: { status in
                if status.action == ImageWriter.waitingAction, !status.isDone { return progress(status.id) }
                let step = status.current / Self.reportBytes
                guard let blob = Digest(status.id),
                    reported.withLock({ $0.updateValue(step, forKey: status.id) }) ?? 0 < step
                else { return }
                progress("\(Self.label(blob)) \(ByteSize.format(status.current)) of \(ByteSize.format(status.total))")
            })
        let parts = image.blobs.filter { $0.digest != image.root.digest }
        let manifests = parts.filter { [MediaType.ociManifest, MediaType.dockerManifest].contains($0.mediaType) }
        for manifest in manifests + [image.root] { _ = try await blobs.document(manifest, of: image) }
        try await writer.push(
            ImageWriter.Upload(blobs: parts.filter { !manifests.contains($0) }, manifests: manifests, root: image.root),
            to: push.destination, isInsecure: push.isInsecure, byDigest: push.destination.tag == nil
        ) { blob, outcome in
            let result = outcome == .uploaded ? "pushed \(ByteSize.format(blob.size))" : "already exists"
            progress("\(Self.label(blob.digest)) \(result)")
        }
    }

    private static func label(_ blob: Digest) -> String { "\(blob.hex.prefix(12)):" }

    // MARK: Peer service

    /// Returns the client's session to the holder that runs its push.
    package func session(of requester: Requester) -> (any StepSession)? {
        delegated.withLock { $0[requester] }
    }

    func serve(_ message: Peerbuild_Peer_V1_ImagePushRequest, on stream: any PeerStream) async throws {
        let (scope, digest) = (try PeerMessage.scope(message.scope), try PeerMessage.digest(message.digest))
        try await stream.respond(for: "", span: "push a saved image from a holder") { [self] progress in
            let images = try await index.images(in: message.repository, containing: digest, for: scope)
            guard let image = images.first(where: { $0.root.digest == digest }) else {
                throw BuildError("it does not know the image")
            }
            var push = ImagePush(
                image, to: try Reference(parsing: message.destination),
                clientScope: try PeerMessage.scope(message.clientScope))
            push.isInsecure = message.insecure
            if !message.session.isEmpty {
                push.session = RemoteSession(
                    requester: .build(BuildID(message.session)), coordinator: PeerID(rawValue: message.coordinator),
                    dialer: dialer)
            }
            try await runner.fetcher.charging(push.clientScope) {
                try await self.upload(push, egress: PeerMessage.egress(message.egress)) { progress(ProgressStatus($0)) }
            }
            return .imagePushed(true)
        }
    }

    private func push(_ push: ImagePush, at peer: PeerID, _ progress: (String) -> Void) async throws {
        let session: String = "push-" + UUID().uuidString
        let requester: Requester = .build(BuildID(session))
        delegated.withLock { $0[requester] = push.session }
        defer { delegated.withLock { $0[requester] = nil } }
        let request = Peerbuild_Peer_V1_ImagePushRequest.with {
            $0.scope = push.image.scope.path
            $0.repository = push.image.repository
            $0.digest = Data(push.image.root.digest.bytes)
            $0.destination = push.destination.description
            $0.insecure = push.isInsecure
            $0.session = push.session == nil ? "" : session
            $0.coordinator = dialer.selfID.rawValue
            $0.clientScope = push.clientScope.path
            $0.egress = PeerMessage.egress(runner.registry.egressRules(of: push.clientScope))
        }
        let result = try await dialer.export(.imagePush(request), at: peer) { progress($0.id) }
        guard case .imagePushed = result else { throw PeerCallError.malformed("a response of an unknown type") }
    }
}

/// Gives the client's credentials to the destination's host, and to no host that it redirects to.
private struct PushCredentials: CredentialSource {
    let push: ImagePush
    let egress: [EgressRules]

    var scope: CacheScope { push.clientScope }

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        isDestination(host) ? try await push.session?.credentials(forHost: host) : nil
    }

    func loginFingerprint(forHost host: String) async throws -> Digest? {
        isDestination(host) ? try await push.session?.loginFingerprint(forHost: host) : nil
    }

    func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        isDestination(request.host) ? try await push.session?.registryToken(for: request) : nil
    }

    func confirmPresence() async throws { try await push.session?.confirmPresence() }

    private func isDestination(_ host: String) -> Bool {
        host == (push.destination.host == "docker.io" ? "registry-1.docker.io" : push.destination.host)
    }
}
