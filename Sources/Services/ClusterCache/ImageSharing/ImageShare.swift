package import Cluster
internal import ClusterModel
package import ContentStore
internal import Foundation
internal import Gossip
package import ImageSource
internal import Interfaces
package import OCI
package import Registry
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Answers requests for blobs, resolutions and proofs, and sends the blobs that are small or still arriving.
    ///
    /// It is never queued: two nodes whose slots are taken by pulls for each other would wait forever, and a slow
    /// registry would take the slots of other scopes.
    package static let image = Self("image", priority: .pull, queuePolicy: .exempt)
}

/// Shares base images within the cluster: their blobs, the resolutions of digests, and the proofs of access.
package final class ImageShare: ImageSharing {
    /// The timeout for asking a node for proofs; without its reply, a blob may be downloaded again.
    private static let proofsTimeout = Duration.seconds(2)
    /// The number of peers that keep the proofs about a blob; its owners are among them.
    private static let proofKeepers = 5

    private let fetcher: BlobFetcher
    private let registry: RegistryClient
    private let resolutions: ResolutionCache
    private let jobs: TaskRegistry

    private var dialer: any PeerDialer { fetcher.dialer }
    private var proofs: BlobProofs { fetcher.proofs }

    package init(fetcher: BlobFetcher, registry: RegistryClient, resolutions: ResolutionCache, jobs: TaskRegistry) {
        self.fetcher = fetcher
        self.registry = registry
        self.resolutions = resolutions
        self.jobs = jobs
    }

    package func fetchBlob(_ blob: Descriptor, from source: SharedSource) async throws {
        try await fetcher.fetch(blob, from: source)
    }

    package func resolutionFromPeers(
        of reference: Reference, to reader: ResolutionCache.Client
    ) async -> Descriptor? {
        let hashes = reader.credentialHashes.map(\.digest).sorted()
        var query = Peerbuild_Peer_V1_ImageMessage.Resolve()
        query.reference = reference.description
        query.scope = reader.scope.path
        query.credentialsHashes = hashes.prefix(ShareMessage.credentialsHashesMax).map { Data($0.bytes) }
        query.usesMirrors = hasMirrors(reference)
        let request = ShareMessage.resolve(query)
        let answers = await dialer.ask(
            dialer.livePeerIDs.filter(dialer.mayGetCredentials), .image, timeout: BlobFetcher.holderTimeout
        ) { _, stream in
            try await stream.send(request.proto)
            return try ShareMessage(decoding: await stream.receive())
        }
        for (_, response) in answers {
            guard case .resolution(let found) = response, let blob = try? found.blob.descriptor() else { continue }
            if blob.digest == reference.digest { return blob }
        }
        return nil
    }

    private func hasMirrors(_ reference: Reference) -> Bool {
        registry.repository(of: reference, credentials: AnonymousCredentials()).hasMirrors
    }

    package func fetchProofs(_ wanted: [BlobProof], about subject: Digest) async {
        let query = ShareMessage.proofs(Self.message(wanted))
        _ = await keepers(of: subject).firstResult(limit: Self.proofKeepers) { [self] peer -> PeerID? in
            let reply = try? await dialer.whileResponsive(peer) {
                await self.dialer.exchange(query, with: peer, timeout: Self.proofsTimeout)
            }
            guard case .proofs(let found) = reply else { return nil }
            for proof in wanted where found.digests.contains(Data(proof.digest.bytes)) { proofs.insert(proof) }
            return wanted.allSatisfy(proofs.contains) ? peer : nil
        }
    }

    package func shareProofs(_ verified: [BlobProof], about subject: Digest) {
        var message = Self.message(verified)
        message.keep = true
        for peer in keepers(of: subject) {
            jobs.start { [message] in
                _ = await self.dialer.exchange(.proofs(message), with: peer, timeout: Self.proofsTimeout)
            }
        }
    }

    private static func message(_ proofs: [BlobProof]) -> Peerbuild_Peer_V1_ImageMessage.Proofs {
        .with {
            $0.digests = proofs.map { Data($0.digest.bytes) }
            $0.untrusted = DiskWrite.account?.isUntrusted == true
        }
    }

    private func keepers(of subject: Digest) -> [PeerID] {
        RendezvousHash.first(Self.proofKeepers, of: dialer.livePeerIDs, for: subject)
    }

    // MARK: Serving peers

    /// Serves one request for a blob, for the resolution of a digest, or for proofs.
    func serve(_ stream: any PeerStream, blobs: BlobServer) async throws {
        guard let first = try await stream.receive() else { return }
        switch try ShareMessage(decoding: first) {
        case .fetch(let fetch): try await blobs.serve(fetch, stream)
        case .resolve(let query): try await resolve(query, stream)
        case .proofs(let given) where given.keep:
            for digest in given.digests {
                proofs.insert(BlobProof(digest: try PeerMessage.digest(digest)), isUntrusted: given.untrusted)
            }
            try await stream.send(ShareMessage.proofs(.init()).proto)
        case .proofs(var query):
            query.digests = try query.digests.filter { [isUntrusted = query.untrusted] in
                proofs.contains(BlobProof(digest: try PeerMessage.digest($0)), isUntrusted: isUntrusted)
            }
            try await stream.send(ShareMessage.proofs(query).proto)
        default: throw PeerCallError.malformed("an unexpected message")
        }
        await stream.finish()
    }

    /// Sends the resolution of a reference that was public or used the requester's credentials.
    private func resolve(_ query: Peerbuild_Peer_V1_ImageMessage.Resolve, _ stream: any PeerStream) async throws {
        let hashes = try query.credentialsHashes.map { CredentialsHash(digest: try PeerMessage.digest($0)) }
        let scope = try PeerMessage.scope(query.scope)
        let reader = ResolutionCache.Client(
            credentialHashes: Set(hashes), scope: scope, hasNodeCredentials: registry.allowsNodeCredentials(in: scope))
        let reference = try Reference(parsing: query.reference)
        guard query.usesMirrors || !hasMirrors(reference) else {
            return try await stream.refuse("a mirror may have resolved the reference instead of the registry")
        }
        guard let known = await resolutions.known(reference, to: reader) else {
            return try await stream.refuse("it has not resolved the reference for these credentials")
        }
        var reply = Peerbuild_Peer_V1_ImageMessage()
        reply.resolution.blob = Peerbuild_Peer_V1_Blob(known)
        try await stream.send(reply)
    }
}

/// The server of the `image` service.
package struct ImageShareService: NodeComponent {
    let share: ImageShare
    private let blobs: BlobServer

    package init(_ share: ImageShare, blobs: BlobServer) {
        self.share = share
        self.blobs = blobs
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.image) { stream, _ in try await share.serve(stream, blobs: blobs) }
    }
}
