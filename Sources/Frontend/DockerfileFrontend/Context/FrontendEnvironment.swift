package import LLB
package import OCI

/// The services that the frontend needs from the node and the client.
package protocol FrontendEnvironment: Sendable {
    /// The session that serves the client's local directories.
    ///
    /// If it is empty, `local.session` is omitted.
    var sessionID: String { get }
    /// The platforms that the cluster builds on, preferred first; never empty.
    var buildPlatforms: [Platform] { get }
    /// Reads a file from the result of `definition`.
    ///
    /// Returns nil if the file does not exist.
    ///
    /// With `bytesMax` only the start is read. Otherwise the whole file must fit into one message.
    func readFile(_ path: String, bytesMax: Int?, in definition: Pb_Definition) async throws -> [UInt8]?
    /// Returns the modification time of an HTTP source or the commit time of a Git source, in seconds since 1970.
    ///
    /// Returns nil if the server reports none. `logName` is the step name that clients display.
    func modificationTime(of source: Pb_SourceOp, logName: String) async throws -> Int64?
    /// Returns the newest modification time in the result of `definition`, in seconds since 1970; nil without files.
    func newestFileTime(in definition: Pb_Definition) async throws -> Int64?
    /// Resolves a reference to its digest and image config.
    ///
    /// `resolveMode` is `default`, `pull` or `local`. `logName` is the step name that clients display.
    ///
    /// - Throws: `SourceReplacedError` if a source policy replaces the image with another kind of source.
    func resolveImage(
        _ reference: Reference, platform: Platform, resolveMode: String, logName: String
    ) async throws -> BaseImage
    /// Applies the source policies to an image without resolving it; returns false if they replace it.
    ///
    /// - Throws: if they deny it.
    func allowsUnchanged(_ reference: Reference) async throws -> Bool
    /// Shows in the build's progress which frontend runs.
    func showFrontend(_ text: String) async
    /// Resolves an image in an OCI layout on the client.
    func resolveOCILayout(
        store: String, digest: Digest, platform: Platform, logName: String
    ) async throws -> (digest: Digest, config: [UInt8])
}

/// A resolved image.
package struct BaseImage: Sendable {
    /// The requested reference, or its replacement under a source policy.
    package var reference: Reference
    package var digest: Digest
    package var config: [UInt8]

    package init(_ reference: Reference, digest: Digest, config: [UInt8]) {
        self.reference = reference
        self.digest = digest
        self.config = config
    }
}

/// Signals that a source policy replaced an image with another kind of source, such as a local directory.
package struct SourceReplacedError: Error, CustomStringConvertible {
    package var image: String
    /// The identifier of the replacement.
    package var source: String

    package init(image: String, source: String) {
        self.image = image
        self.source = source
    }

    package var description: String { "ref mutated by policy to non-image: docker-image://\(image) -> \(source)" }

    /// The source as the value of a named context.
    var context: String {
        for scheme in ["local", "oci-layout"] {
            if let name = source.cutPrefix(scheme + "://") { return scheme + ":" + name }
        }
        return source
    }
}

extension FrontendEnvironment {
    func readFile(_ path: String, in definition: Pb_Definition) async throws -> [UInt8]? {
        try await readFile(path, bytesMax: nil, in: definition)
    }
}
