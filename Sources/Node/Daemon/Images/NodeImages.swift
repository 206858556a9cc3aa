internal import Cluster
internal import ClusterCache
internal import ClusterKeys
internal import ClusterModel
internal import Execution
package import Interfaces
internal import OCI
internal import SavedImages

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
        try await SavedImagePush(node.executing.exports, index: index, blobs: blobs)
            .push(push, hasClusterKey: node.root.ring.hasClusterKey, progress: progress)
    }
}
