internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
package import Interfaces
internal import OCI
internal import SavedImages
internal import Tasks

extension Node {
    /// The saved images, for the client API.
    package var images: any SavedImageBackend { NodeImages(node: self) }
}

private struct NodeImages: SavedImageBackend {
    let node: Node

    var index: any SavedImageIndex { node.savedImages }
    var blobs: any SavedBlobReader { node.executing.savedBlobs }

    func holderNames(of image: SavedImage) -> [String] {
        image.holders.filter(node.peers.cluster.isLive).map(node.peers.cluster.name)
    }

    func push(_ push: ImagePush, progress: @escaping @Sendable (String) -> Void) async throws {
        guard !node.settings.savedImages.isOwn(host: push.destination.host) else {
            throw BuildError(
                "\(push.destination.host) is the cluster itself; push to a registry, or give the build another -t")
        }
        let run: @Sendable () async throws -> Void = {
            try await SavedImagePush(node.executing.exports, index: index, blobs: blobs)
                .push(push, hasClusterKey: node.root.ring.hasClusterKey, progress: progress)
        }
        guard let timeout = ScopeLimits(of: push.clientScope, in: node.settings.scopes).buildTimeout else {
            return try await run()
        }
        guard try await withTimeout(timeout, run) != nil else {
            throw BuildError(
                "the push took longer than \(timeout.components.seconds) s; if it does not hang, have an administrator "
                    + "raise build-timeout of scope \(push.clientScope)")
        }
    }
}
