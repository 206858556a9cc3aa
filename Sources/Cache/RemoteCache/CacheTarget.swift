package import ContentStore
internal import Exporters
internal import Foundation
package import Interfaces
package import OCI

/// One validated `--cache-to` or `--cache-from`.
package struct CacheTarget: Sendable, Hashable {
    /// The steps to export.
    package enum Mode: String, Sendable, Hashable {
        /// Only the steps whose layers are in the result.
        case min
        /// All steps.
        case max
    }

    /// The location of the cache.
    package enum Backend: Sendable, Hashable {
        case registry(Reference, isInsecure: Bool)
        /// A directory on the client.
        ///
        /// Importing needs the digest of the manifest.
        case directory(String, manifest: Digest?)
        /// The configs of the exported images; export only.
        case inline
        case github(GitHubCacheOptions)
        case bucket(S3Options)
    }

    /// The form of the manifest in a registry or directory.
    package struct Layout: Sendable, Hashable {
        package var usesOCITypes = true
        /// An image manifest; otherwise an index whose entries are blobs.
        package var isImageManifest = true
    }

    package var backend: Backend
    package var layout = Layout()
    package var mode = Mode.min
    package var ignoresErrors = false
    package var compression = LayerCompression(.gzip)
    /// Whether to recompress layers that have another compression.
    package var isCompressionForced = false
    /// Warnings about attributes that have no effect.
    package var warnings: [String] = []

    /// Parses a `--cache-to`.
    package init(exporting option: CacheOption) throws {
        try self.init(option, isExport: true)
        let attributes = RemoteCacheAttributes(values: option.attributes)
        mode = attributes["mode"].flatMap(Mode.init) ?? .min
        ignoresErrors = Self.ignoresErrors(option)
        switch backend {
        case .registry, .directory: try readLayout(attributes)
        case .github(let options):
            // GitHub decides by a workflow's trigger whether it may write, and its own cache action only warns.
            if (try? GitHubToken(options.token))?.isReadOnly == true { ignoresErrors = true }
        case .inline, .bucket: break
        }
    }

    /// Whether a `--cache-to` has `ignore-error`, which also covers its other attributes.
    package static func ignoresErrors(_ option: CacheOption) -> Bool {
        (try? RemoteCacheAttributes(values: option.attributes).flag("ignore-error")) ?? false
    }

    /// Parses a `--cache-from`.
    package init(importing option: CacheOption) throws {
        try self.init(option, isExport: false)
        if case .inline = backend {
            throw CacheOptionError.unsupported(
                "cache imports of type inline are read from the image itself: use type=registry,ref=IMAGE")
        }
    }

    private init(_ option: CacheOption, isExport: Bool) throws {
        let attributes = RemoteCacheAttributes(values: option.attributes)
        switch option.type {
        case "registry": backend = try Self.registry(attributes)
        case "local": backend = try Self.directory(attributes, isExport: isExport)
        case "inline": backend = .inline
        case "gha": backend = .github(try GitHubCacheOptions(attributes))
        case "s3": backend = .bucket(try S3Options(attributes, environment: ProcessInfo.processInfo.environment))
        case "azblob":
            throw CacheOptionError.unsupported(
                "caches of type azblob are not supported; use registry, local, gha or s3")
        default: throw CacheOptionError.unknownType(option.type, isExport: isExport)
        }
        let known = Self.common.union(Self.known[option.type] ?? [])
        warnings = option.attributes.keys.sorted().filter { !known.contains($0) }.map {
            "attribute \($0) of a cache of type \(option.type) is unknown and has no effect"
        }
        warnings += attributes.ignoredValues
    }

    private mutating func readLayout(_ attributes: RemoteCacheAttributes) throws {
        compression = try LayerCompression(attributes: attributes.values)
        isCompressionForced = try attributes["force-compression"] == "" || attributes.flag("force-compression") == true
        layout.usesOCITypes = try attributes.flag("oci-mediatypes") ?? true
        layout.isImageManifest = try attributes.flag("image-manifest") ?? layout.usesOCITypes
        guard layout.usesOCITypes || !layout.isImageManifest else {
            throw CacheOptionError.unsupported(
                "invalid configuration for remote cache, OCI mediatypes are required for image-manifest cache format; "
                    + "leave out oci-mediatypes=false")
        }
    }

    // MARK: Backends

    private static func registry(_ attributes: RemoteCacheAttributes) throws -> Backend {
        let name = try attributes.required("ref", "missing ref", remedy: "add ref=REGISTRY/REPOSITORY:TAG")
        return .registry(
            try Reference(parsing: name), isInsecure: try attributes.flag("registry.insecure") ?? false)
    }

    private static func directory(_ attributes: RemoteCacheAttributes, isExport: Bool) throws -> Backend {
        let path: String
        var digest: Digest?
        if isExport {
            path = try attributes.required(
                "dest", "local cache exporter requires dest", remedy: "add dest=DIRECTORY")
        } else {
            path = try attributes.required("src", "local cache importer requires src", remedy: "add src=DIRECTORY")
            let text = try attributes.required(
                "digest", "local cache importer requires explicit digest",
                remedy: "the directory has no index.json that names one")
            digest = Digest(text)
            guard digest != nil else {
                throw CacheOptionError.value(name: "digest", value: text, remedy: "use sha256: and 64 hex digits")
            }
        }
        // The path is sent as a gRPC header, which allows only printable ASCII.
        guard path.utf8.allSatisfy({ (0x20...0x7e).contains($0) }) else {
            throw CacheOptionError.value(
                name: isExport ? "dest" : "src", value: path,
                remedy:
                    "it contains value with non-printable ASCII characters; use a path with only printable ASCII characters"
            )
        }
        return .directory(path, manifest: digest)
    }

    // MARK: Known attributes

    static let common: Set<String> = ["mode", "ignore-error"]
    private static let layout: Set<String> = [
        "oci-mediatypes", "image-manifest", "compression", "compression-level", "force-compression",
    ]
    static let known: [String: Set<String>] = [
        "registry": layout.union(["ref", "registry.insecure"]),
        "local": layout.union(["src", "dest", "tag", "digest", "reset"]),
        "gha": GitHubCacheOptions.attributes, "s3": S3Options.attributes,
    ]
}
