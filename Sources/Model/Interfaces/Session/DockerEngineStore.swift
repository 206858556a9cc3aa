/// The content stores through which `peerbuild build --load` tells a node which layers its Docker engine has.
///
/// They only say whether a digest is present. Other clients do not offer them, and get whole archives.
package enum DockerEngineStore: String, CaseIterable, Sendable {
    /// Chain IDs: Docker's classic image store has a layer only on top of the same lower layers.
    case chains = "docker-chains"
    /// Digests of compressed layers, which the containerd image store needs to push or save an image.
    case blobs = "docker-blobs"

    /// Returns the store ID for an exporter's position in the request.
    package func id(exporter index: Int) -> String { "\(rawValue):\(index)" }
}
