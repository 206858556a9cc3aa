internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Files

/// The coordinator lacks disk space for data that only it can hold: what its client sends and receives.
struct CoordinatorDiskFullError: Error, CustomStringConvertible {
    /// With less free space than this, any error is attributed to the disk.
    private static let fullBytes: UInt64 = 1 << 20

    let description: String

    /// Runs `body`, and converts its error if the disk of `path` is full.
    static func explaining<Value: Sendable>(
        _ part: String, at path: String, _ body: @Sendable () async throws -> Value
    ) async throws -> Value {
        do {
            return try await body()
        } catch {
            guard !(error is CancellationError || error is LayersUnavailable) else { throw error }
            let free = FileSystem.freeBytes(at: path) ?? .max
            guard FailureCause(of: error) == .node(.disk) || free < fullBytes else { throw error }
            let inodes = FileSystem.inodes(at: path).map { " and \($0.free) of \($0.total) inodes" } ?? ""
            let text =
                "the coordinator has no disk space for \(part): the disk of \(path) has \(free) bytes\(inodes) free; "
                + "run `peerbuild prune --node NODE`, free space there, or submit the build to another node (\(error))"
            throw CoordinatorDiskFullError(description: text)
        }
    }
}
