internal import FileSync
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import Protos

/// Lets the node read the build's local sources (`FileSync.DiffCopy`).
struct DirectoryService: Moby_Filesync_V1_FileSync.ServiceProtocol {
    /// Directories by the name of their source.
    let directories: [String: String]
    let detachment: Detachment?
    let contexts: SentContexts?

    func diffCopy(
        request: StreamingServerRequest<Fsutil_Types_Packet>, context: ServerContext
    ) async throws -> StreamingServerResponse<Fsutil_Types_Packet> {
        let metadata = request.metadata
        let name = metadata.values("dir-name").first ?? ""
        guard let directory = directories[name] else {
            throw RPCError(code: .notFound, message: "no access allowed to dir \"\(name)\"")
        }
        let patterns = ["include-patterns", "exclude-patterns", "followpaths"].map(metadata.values)
        // A detached build compares the digests, too, with those of its first transfer.
        let listsDigests = detachment != nil || !metadata.values(DirectoryRequest.digestsHeader).isEmpty
        let sender = DirectorySender(
            root: directory, include: patterns[0], exclude: patterns[1], followPaths: patterns[2], resetsOwner: true,
            digests: listsDigests ? .listed(cacheDirectory: ClientCache.path(of: "digests")) : .omitted)
        let check = detachment?.check(of: directory, request: [[name]] + patterns) ?? contexts?.check(of: metadata)
        return StreamingServerResponse { writer in
            do {
                try await sender.run(packets: request.messages) { packets in
                    for packet in packets { try check?(packet) }
                    try await writer.write(contentsOf: packets)
                }
            } catch let error as FileSyncError {
                throw RPCError(code: .unknown, message: error.description)
            }
            return [:]
        }
    }

    func tarStream(
        request: StreamingServerRequest<Fsutil_Types_Packet>, context: ServerContext
    ) async throws -> StreamingServerResponse<Fsutil_Types_Packet> {
        throw RPCError(code: .unimplemented, message: "TarStream is not supported; use DiffCopy")
    }
}

extension Metadata {
    /// Returns all values of a header.
    ///
    /// They are URL-decoded if the header `NAME-encoded` is `1`.
    func values(_ name: String) -> [String] {
        let values = Array(self[stringValues: name])
        guard self[stringValues: name + "-encoded"].contains("1") else { return values }
        return values.map { PercentEncoding.decode($0.replacing("+", with: " ")[...]) }
    }
}
