package import OCI

/// The compression of an exported image's layers (exporter attributes `compression` and `compression-level`).
package struct LayerCompression: Sendable, Hashable {
    package enum Algorithm: String, Sendable, Hashable {
        case uncompressed
        case gzip
        /// gzip with a table of contents, for lazy pulling.
        case estargz
        case zstd
    }

    package var algorithm: Algorithm
    /// 0 to 9 for gzip and estargz (0 stores), 0 to 22 for zstd (0 is its default); ignored for uncompressed.
    package var level: Int

    /// libdeflate's level 4 compresses binaries as well as BuildKit's default, in two thirds of the time of level 6.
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

    /// Returns the media type of a layer with this compression.
    package func mediaType(oci: Bool) -> String {
        switch algorithm {
        case .uncompressed: oci ? MediaType.ociLayer : MediaType.dockerLayer
        case .gzip, .estargz: oci ? MediaType.ociLayerGzip : MediaType.dockerLayerGzip
        case .zstd: oci ? MediaType.ociLayerZstd : MediaType.dockerLayerZstd
        }
    }

    /// Returns the media type of a non-distributable layer with this compression; Docker has none for zstd.
    package func foreignMediaType(oci: Bool) -> String? {
        switch algorithm {
        case .uncompressed: oci ? MediaType.ociNondistributableLayer : MediaType.dockerForeignLayer
        case .gzip, .estargz: oci ? MediaType.ociNondistributableLayerGzip : MediaType.dockerForeignLayerGzip
        case .zstd: oci ? MediaType.ociNondistributableLayerZstd : nil
        }
    }

    /// Returns the compression of a blob; nil if it is not a layer.
    ///
    /// Only an annotation distinguishes eStargz from gzip.
    package static func algorithm(of blob: Descriptor) -> Algorithm? {
        let algorithm = Self.algorithm(ofMediaType: blob.mediaType)
        return algorithm == .gzip && !EStargz.annotations(of: blob).isEmpty ? .estargz : algorithm
    }

    /// Returns the compression that a media type implies; nil if it is not a layer type.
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

/// The descriptor annotations of eStargz layers.
package enum EStargz {
    package static let tocAnnotation = "containerd.io/snapshot/stargz/toc.digest"
    package static let sizeAnnotation = "io.containers.estargz.uncompressed-size"

    /// The annotations that mark a layer as eStargz; empty for any other layer.
    package static func annotations(of blob: Descriptor) -> [String: String] {
        guard let toc = blob.annotations?[tocAnnotation].flatMap({ Digest($0) }) else { return [:] }
        let size = blob.annotations?[sizeAnnotation].flatMap { Int64($0) }
        return [tocAnnotation: toc.description, sizeAnnotation: size?.description].compactMapValues(\.self)
    }
}
