package import OCI

/// The registry repository from which a layer's blob was pulled, stored as an annotation of its descriptor.
///
/// A push to the same registry mounts the blob from there, and a node that has the layer but not the blob fetches it
/// from there. The annotation has the name of containerd's label and never appears in a manifest.
package struct BlobOrigin: Sendable, Hashable {
    package static let annotationPrefix = "containerd.io/distribution.source."

    package var host: String
    package var repository: String
    /// The URLs of a non-distributable blob.
    package var urls: [String] = []

    /// Returns all origins of a descriptor, sorted by host.
    package static func all(of descriptor: Descriptor) -> [BlobOrigin] {
        let urls = ForeignLayer.urls(of: descriptor)
        return (descriptor.annotations ?? [:]).sorted { $0.key < $1.key }.compactMap { name, repository in
            guard name.hasPrefix(annotationPrefix) else { return nil }
            return BlobOrigin(
                host: String(name.dropFirst(annotationPrefix.count)), repository: repository, urls: urls)
        }
    }
}

/// A non-distributable (foreign) layer, whose manifest lists URLs outside the registry.
///
/// The URLs are stored as an internal annotation of the layer's blob, which never appears in a manifest.
package enum ForeignLayer {
    private static let annotation = "peerbuild.urls"
    /// The maximum number of URLs that are stored.
    private static let urlsMax = 4
    private static let urlBytesMax = 2 << 10

    /// Returns the internal annotation for a manifest's layer; empty for a distributable layer.
    static func annotations(of blob: Descriptor) -> [String: String] {
        let urls = usable(blob.urls ?? [])
        return urls.isEmpty ? [:] : [annotation: urls.joined(separator: " ")]
    }

    /// Returns the URLs of a layer's blob outside registries.
    package static func urls(of blob: Descriptor) -> [String] {
        // The descriptor of an imported cache may have any annotation.
        usable((blob.annotations?[annotation] ?? "").split(separator: " ").map(String.init))
    }

    private static func usable(_ urls: [String]) -> [String] {
        let valid = urls.filter { url in
            url.utf8.count <= urlBytesMax && !url.contains(where: \.isWhitespace)
                && ["http://", "https://"].contains(where: url.hasPrefix)
        }
        return Array(valid.prefix(urlsMax))
    }

    /// Whether the media type is non-distributable, so that registries may reject the blob.
    package static func isType(_ mediaType: String) -> Bool {
        [
            MediaType.dockerForeignLayer, MediaType.dockerForeignLayerGzip, MediaType.ociNondistributableLayer,
            MediaType.ociNondistributableLayerGzip, MediaType.ociNondistributableLayerZstd,
        ].contains(mediaType)
    }
}
