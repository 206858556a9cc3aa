package import LLB
package import OCI

/// What the frontend asks of the node and of the client while it works.
package protocol FrontendEnvironment: Sendable {
    /// Session that serves the client's local directories; put into `local.session`. Empty leaves the attribute out.
    var sessionID: String { get }
    /// Platforms that the cluster builds on, best first; not empty.
    var buildPlatforms: [Platform] { get }
    /// Reads a file of what `definition` makes, such as a local source; nil when it does not exist.
    ///
    /// With `bytesMax` only the beginning; without, the whole of a file that fits into one message.
    func readFile(_ path: String, bytesMax: Int?, in definition: Pb_Definition) async throws -> [UInt8]?
    /// When an HTTP source was changed, or the commit of a git source was made, in seconds since 1970; nil when the server
    /// does not say.
    ///
    /// `logName` is the name of the vertex that clients are shown for it.
    func modificationTime(of source: Pb_SourceOp, logName: String) async throws -> Int64?
    /// The latest time of the files of what `definition` makes, in seconds since 1970; nil when there is no file.
    func newestFileTime(in definition: Pb_Definition) async throws -> Int64?
    /// Finds the digest and the image config of a reference. `resolveMode` is `default`, `pull` or `local`;
    /// `logName` is the name of the vertex that clients are shown for it.
    ///
    /// - Throws: `SourceReplaced` when the build's policies put something else in the image's place.
    func resolveImage(
        _ reference: Reference, platform: Platform, resolveMode: String, logName: String
    ) async throws -> BaseImage
    /// The same in an OCI layout of the client.
    func resolveOCILayout(
        store: String, digest: Digest, platform: Platform, logName: String
    ) async throws -> (digest: Digest, config: [UInt8])
}

/// What a build gets for an image that it names.
package struct BaseImage: Sendable {
    /// The reference that was asked for, or the one by which a policy replaced it.
    package var reference: Reference
    package var digest: Digest
    package var config: [UInt8]

    package init(_ reference: Reference, digest: Digest, config: [UInt8]) {
        self.reference = reference
        self.digest = digest
        self.config = config
    }
}

/// A policy has replaced an image by a source that is none, such as a directory of the client.
package struct SourceReplacedError: Error, CustomStringConvertible {
    package var image: String
    /// Identifier of the source that takes its place.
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
