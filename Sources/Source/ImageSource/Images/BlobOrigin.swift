package import OCI

/// The registry repository that a layer's blob came from, kept as an annotation of its descriptor.
///
/// A push to the same registry mounts the blob from there, and a node that has the layer but not the blob fetches it
/// from there. The annotation's name is containerd's label; it never goes into a manifest.
package struct BlobOrigin: Sendable, Hashable {
    package static let annotationPrefix = "containerd.io/distribution.source."

    package var host: String
    package var repository: String
    /// Where the blob is if the registry may not distribute it.
    package var urls: [String] = []

    /// All origins that a descriptor names, sorted by host.
    package static func all(of descriptor: Descriptor) -> [BlobOrigin] {
        let urls = ForeignLayer.urls(of: descriptor)
        return (descriptor.annotations ?? [:]).sorted { $0.key < $1.key }.compactMap { name, repository in
            guard name.hasPrefix(annotationPrefix) else { return nil }
            return BlobOrigin(
                host: String(name.dropFirst(annotationPrefix.count)), repository: repository, urls: urls)
        }
    }
}

/// A layer that registries may not distribute: its manifest names other places where it can be had.
///
/// Those places travel as an annotation of the layer's blob, which never goes into a manifest.
package enum ForeignLayer {
    private static let annotation = "peerbuild.urls"
    /// Most places that are kept, and the bytes of the longest one.
    private static let urlsMax = 4
    private static let urlBytesMax = 2 << 10

    /// The annotation for a layer of an image's manifest; empty for one that registries distribute.
    static func annotations(of blob: Descriptor) -> [String: String] {
        let urls = (blob.urls ?? []).filter { url in
            url.utf8.count <= urlBytesMax && !url.contains(where: \.isWhitespace)
                && ["http://", "https://"].contains(where: url.hasPrefix)
        }
        return urls.isEmpty ? [:] : [annotation: urls.prefix(urlsMax).joined(separator: " ")]
    }

    /// Where a layer's blob can be had besides registries.
    package static func urls(of blob: Descriptor) -> [String] {
        (blob.annotations?[annotation] ?? "").split(separator: " ").map(String.init)
    }

    /// Whether registries refuse a blob of this type, or may.
    package static func isType(_ mediaType: String) -> Bool {
        [
            MediaType.dockerForeignLayer, MediaType.dockerForeignLayerGzip, MediaType.ociNondistributableLayer,
            MediaType.ociNondistributableLayerGzip, MediaType.ociNondistributableLayerZstd,
        ].contains(mediaType)
    }
}
