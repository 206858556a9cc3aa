internal import Protos
internal import GRPCCore
internal import Interfaces

/// The builds that this node leads, for clients of any node.
extension BuildRegistry: RunningBuilds {
    func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        let build = try await build(reference, within: .zero)
        guard build.recording?.created == created else { throw BuildError("build \(reference) has begun anew") }
        try await StatusStream.write(try await build.handle.events()) { try await write(try StatusLog.encoded($0)) }
        try await build.waitUntilEnded()
    }

    func cancel(_ reference: String) async {
        noteCancelled(reference)
        try? await build(reference, within: .zero).cancel()
    }
}
