package import ClusterModel
package import ImageSource
package import Interfaces

/// The services of the node that runs an export.
package protocol ExportHost: Sendable {
    var savedImages: SavedImageClient { get }
    /// Nil outside a node.
    var fileLists: (any FileListStore)? { get }

    /// Returns the union of some `SavedImage.origins`.
    func origins(merging encoded: [[UInt8]]) throws -> [UInt8]

    func imageWriter(
        for session: (any StepSession)?, of build: BuildIdentity, progress: @escaping OperationContext.Progress
    ) -> ImageWriter
    func filesystemWriter(progress: @escaping OperationContext.Progress) -> FilesystemWriter

    /// Runs repeatable work that packs or pushes layers: frees disk space for it, and retries after corrupt blobs.
    func packing<Value: Sendable>(
        _ chains: [LayerChain], _ progress: @escaping OperationContext.Progress, _ work: () async throws -> Value
    ) async throws -> Value

    /// Verifies the layers, then runs work that sends their files and cannot be repeated.
    func sending(_ chains: [LayerChain], _ work: () async throws -> Void) async throws
}

/// The environment of one export; it is the same on the coordinator and at a holder.
package struct ExportContext: Sendable {
    let host: any ExportHost
    /// Nil if the build has no client session.
    let session: (any StepSession)?
    let build: BuildIdentity
    /// The position among the build's exporters, by which the client finds the destination.
    let index: Int
    let progress: OperationContext.Progress

    package init(
        host: any ExportHost, session: (any StepSession)?, build: BuildIdentity, index: Int,
        progress: @escaping OperationContext.Progress
    ) {
        self.host = host
        self.session = session
        self.build = build
        self.index = index
        self.progress = progress
    }

    func imageWriter() -> ImageWriter { host.imageWriter(for: session, of: build, progress: progress) }

    /// The session that receives files and directories.
    func client() throws(BuildError) -> any ClientSession {
        guard let client = session as? any ClientSession else {
            throw BuildError("this output needs a client session, but the build has none")
        }
        return client
    }
}
