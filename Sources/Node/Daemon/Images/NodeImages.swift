internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import OCI
internal import SavedImages
internal import Tasks

/// The saved images, for the client API.
struct NodeImages: SavedImageBackend {
    let settings: NodeConfiguration
    let scopes: LiveSetting<ScopePolicies>
    let service: SavedImageService
    let savedBlobs: SavedBlobs
    let pusher: SavedImagePush
    let activities: Activities
    let cluster: ClusterShell

    var index: any SavedImageIndex { service }
    var blobs: any SavedBlobReader { savedBlobs }

    func holderNames(of image: SavedImage) -> [String] {
        image.holders.filter(cluster.isLive).map { cluster.name(of: $0) }
            + (service.isInBucket(image) ? [Holder.bucketName] : [])
    }

    func push(_ push: ImagePush, progress: @escaping @Sendable (String) -> Void) async throws {
        guard !settings.savedImages.isOwn(host: push.destination.host) else {
            throw BuildError(
                "\(push.destination.host) is the cluster itself; push to a registry, or give the build another -t")
        }
        let run: @Sendable () async throws -> Void = {
            try await activities.runPush(of: push.client, in: push.clientScope) {
                try await pusher.push(push, progress: progress)
            }
        }
        guard let timeout = ScopeLimits(of: push.clientScope, in: scopes.current).buildTimeout else {
            return try await run()
        }
        guard try await withTimeout(timeout, run) != nil else {
            throw BuildError(
                "the push took longer than \(timeout.components.seconds) s; if it does not hang, have an administrator "
                    + "raise build-timeout of scope \(push.clientScope)")
        }
    }
}
