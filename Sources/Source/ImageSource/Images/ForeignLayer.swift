package import OCI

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
