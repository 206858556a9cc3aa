package import OCI

/// How the layers of an exported image are packed (exporter attributes `compression` and `compression-level`).
package struct LayerCompression: Sendable, Hashable {
    package enum Algorithm: String, Sendable, Hashable {
        case uncompressed
        case gzip
        /// gzip with a table of contents, for lazy pulling.
        case estargz
        case zstd
    }

    package var algorithm: Algorithm
    /// 0...9 for gzip and estargz, 0 stores; 0...22 for zstd, 0 is its default; ignored for uncompressed.
    package var level: Int

    /// libdeflate's 4 packs programs as small as BuildKit's default does, in two thirds of the time of its own 6.
    private static let gzipLevel = 4
    private static let zstdLevel = 3

    package init(_ algorithm: Algorithm, level: Int? = nil) {
        self.algorithm = algorithm
        switch algorithm {
        case .uncompressed: self.level = 0
        case .gzip, .estargz: self.level = level ?? Self.gzipLevel
        case .zstd: self.level = level ?? Self.zstdLevel
        }
    }

    /// Reads the exporter attributes; gzip unless they say otherwise.
    package init(attributes: [String: String]) throws(ExportError) {
        let name = attributes["compression"] ?? "gzip"
        guard let algorithm = Algorithm(rawValue: name) else {
            throw .attribute("compression", name, "use uncompressed, gzip, estargz or zstd")
        }
        guard let text = attributes["compression-level"] else {
            self.init(algorithm)
            return
        }
        let range = algorithm == .zstd ? 0...22 : 0...9
        guard let level = Int(text), range.contains(level) else {
            throw .attribute(
                "compression-level", text, "use a number from \(range.lowerBound) to \(range.upperBound)")
        }
        self.init(algorithm, level: level)
    }

    /// The media type of a layer packed so.
    package func mediaType(oci: Bool) -> String {
        switch algorithm {
        case .uncompressed: oci ? MediaType.ociLayer : MediaType.dockerLayer
        case .gzip, .estargz: oci ? MediaType.ociLayerGzip : MediaType.dockerLayerGzip
        case .zstd: oci ? MediaType.ociLayerZstd : MediaType.dockerLayerZstd
        }
    }

    /// How a layer is packed; nil for a blob that is no layer.
    ///
    /// Only an annotation tells eStargz from gzip.
    package static func algorithm(of blob: Descriptor) -> Algorithm? {
        let algorithm = Self.algorithm(ofMediaType: blob.mediaType)
        return algorithm == .gzip && !EStargzWriter.annotations(of: blob).isEmpty ? .estargz : algorithm
    }

    /// What the media type of a layer says about its packing; nil for types that are no layers.
    package static func algorithm(ofMediaType type: String) -> Algorithm? {
        switch type {
        case MediaType.ociLayer, MediaType.dockerLayer, MediaType.dockerForeignLayer,
            MediaType.ociNondistributableLayer:
            .uncompressed
        case MediaType.ociLayerGzip, MediaType.dockerLayerGzip, MediaType.dockerForeignLayerGzip,
            MediaType.ociNondistributableLayerGzip:
            .gzip
        case MediaType.ociLayerZstd, MediaType.ociNondistributableLayerZstd, MediaType.dockerLayerZstd: .zstd
        default: nil
        }
    }
}
