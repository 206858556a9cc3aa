package import Cluster
internal import ClusterCache
package import ClusterModel
internal import ContentStore
internal import Foundation
internal import GoFormats
internal import HTTP
internal import ImageSource
package import Interfaces
internal import OCI
internal import Registry
internal import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Copies a saved image to a registry from a node that holds it.
    package static let imagePush = Self("imagePush", delaysDrain: true)
}

/// Copies saved images to registries, byte for byte; the client and server of the `imagePush` service.
package struct SavedImagePush: Sendable {
    /// An upload reports its progress each time that it has sent this much.
    private static let reportBytes: Int64 = 32_000_000

    private let runner: ExportRunner
    private let dialer: any PeerDialer
    private let index: any SavedImageIndex
    private let blobs: any SavedBlobReader

    package init(_ exports: PeerExportService, index: any SavedImageIndex, blobs: any SavedBlobReader) {
        runner = exports.runner
        dialer = exports.dialer
        self.index = index
        self.blobs = blobs
    }

    /// Pushes from this node if it is a holder, else from another holder, and else by fetching the blobs.
    ///
    /// Without a cluster key, the client's credentials stay on this node.
    package func push(
        _ push: ImagePush, hasClusterKey: Bool, progress: @escaping @Sendable (String) -> Void
    )
        async throws
    {
        // Other machines cannot reach a registry on this node's loopback interface.
        let isReachable = !RegistryClient.isLoopback(push.destination.host) || dialer.sharesLoopback
        let canDelegate = hasClusterKey && isReachable && !push.image.holders.contains(dialer.selfID)
        for holder in push.image.holders where canDelegate && dialer.mayGetCredentials(holder) {
            progress("pushing from node \(dialer.name(of: holder))")
            do { return try await self.push(push, at: holder, progress) } catch {
                try Task.checkCancellation()
                progress("node \(dialer.name(of: holder)) could not push the image: \(error)")
            }
        }
        progress("pushing from node \(dialer.name(of: dialer.selfID))")
        try await runner.fetcher.charging(push.clientScope) { try await upload(push, egress: [], progress) }
    }

    /// Uploads layers and configs, then manifests, and last the root under its tag.
    ///
    /// `egress` has the rules of the node that asked for the push, which apply in addition to this node's.
    private func upload(
        _ push: ImagePush, egress: [EgressRules], _ progress: @escaping @Sendable (String) -> Void
    ) async throws {
        let (image, content) = (push.image, runner.loader.content)
        let repository = runner.registry.repository(
            of: push.destination, credentials: PushCredentials(push: push, egress: egress), isInsecure: push.isInsecure
        ) { text, isOver in if !isOver { progress(text) } }
        let manifests = image.blobs.filter { [MediaType.ociManifest, MediaType.dockerManifest].contains($0.mediaType) }
        let others = image.blobs.filter {
            $0.digest != image.root.digest && !manifests.contains($0) && !ForeignLayer.isType($0.mediaType)
        }
        _ = try await others.concurrentMap(limit: ImageLoader.parallelMax) { blob in
            let name = "\(blob.digest.hex.prefix(12)):"
            let reported = Atomic<Int64>(0)
            let outcome = try await runner.fetcher.integrity.checking {
                try await repository.upload(blob) { sent in
                    let step = sent / Self.reportBytes
                    guard reported.exchange(step, ordering: .relaxed) < step else { return }
                    progress("\(name) \(ByteSize.format(sent)) of \(ByteSize.format(blob.size))")
                } from: {
                    try await blobs.fetch(blob, of: image)
                    let reader = try content.reader(of: blob.digest)
                    return HTTPBody(size: reader.size) { try reader.bytes(at: $0, count: $1) }
                }
            }
            progress(outcome == .uploaded ? "\(name) pushed \(ByteSize.format(blob.size))" : "\(name) already exists")
        }
        for manifest in manifests.filter({ $0.digest != image.root.digest }) + [image.root] {
            let tag = manifest.digest == image.root.digest ? push.destination.tag : nil
            try await repository.putManifest(
                blobs.document(manifest, of: image), mediaType: manifest.mediaType,
                as: tag ?? manifest.digest.description)
        }
    }

    // MARK: Peer service

    /// Serves a peer's request, and stops if the peer ends the stream.
    package func serve(_ stream: any PeerStream) async throws {
        let message = try await stream.receive(Peerbuild_Peer_V1_ImagePushRequest.self)
        let (scope, digest) = (try PeerMessage.scope(message.scope), try PeerMessage.digest(message.digest))
        try await stream.respond(for: "", span: "push a saved image from a holder") { progress in
            let images = await index.images(in: message.repository, containing: digest, for: scope)
            guard let image = images.first(where: { $0.root.digest == digest }) else {
                throw BuildError("it does not know the image")
            }
            var push = ImagePush(
                image, to: try Reference(parsing: message.destination),
                clientScope: try PeerMessage.scope(message.clientScope))
            push.isInsecure = message.insecure
            if !message.secret.isEmpty { push.credentials = .init(username: message.username, secret: message.secret) }
            if !message.token.isEmpty { push.token = RegistryToken(text: message.token) }
            try await runner.fetcher.charging(push.clientScope) {
                try await upload(push, egress: PeerMessage.egress(message.egress)) { progress(ProgressStatus($0)) }
            }
            return Peerbuild_Peer_V1_ExportEvent.with { $0.done = .init() }
        }
    }

    private func push(_ push: ImagePush, at peer: PeerID, _ progress: (String) -> Void) async throws {
        let request = Peerbuild_Peer_V1_ImagePushRequest.with {
            ($0.scope, $0.repository) = (push.image.scope.path, push.image.repository)
            $0.digest = Data(push.image.root.digest.bytes)
            ($0.destination, $0.insecure) = (push.destination.description, push.isInsecure)
            ($0.username, $0.secret) = (push.credentials?.username ?? "", push.credentials?.secret ?? "")
            ($0.token, $0.clientScope) = (push.token?.text ?? "", push.clientScope.path)
            $0.egress = PeerMessage.egress(runner.registry.egressRules(of: push.clientScope))
        }
        try await dialer.withStream(.imagePush, to: peer) { stream in
            try await stream.send(request)
            while true {
                switch try await stream.receive(Peerbuild_Peer_V1_ExportEvent.self).event {
                case .progress(let status): progress(status.id)
                case .done: return
                case .failed(let failure): throw BuildError(failure.message)
                case nil: throw PeerCallError.malformed("a response of an unknown type")
                }
            }
        }
    }
}

/// Gives the client's credentials to the destination's host, and to no host that it redirects to.
private struct PushCredentials: CredentialSource {
    let push: ImagePush
    let egress: [EgressRules]

    var scope: CacheScope { push.clientScope }

    func credentials(forHost host: String) -> RegistryCredentials? { isDestination(host) ? push.credentials : nil }

    func token(for request: RegistryTokenRequest) -> RegistryToken? { isDestination(request.host) ? push.token : nil }

    private func isDestination(_ host: String) -> Bool {
        host == (push.destination.host == "docker.io" ? "registry-1.docker.io" : push.destination.host)
    }
}
