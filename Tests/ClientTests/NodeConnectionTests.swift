import Client
import Foundation
import GRPCCore
import Interfaces
import Protos
import Testing

@Suite(.timeLimit(.minutes(1))) struct NodeConnectionTests {
    /// A socket that listens at `path` and never accepts.
    private static func listener(at path: String) throws -> Int32 {
        let number = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path.utf8.prefix($0.count - 1)) }
        let bound = withUnsafeBytes(of: address) {
            bind(number, $0.baseAddress?.assumingMemoryBound(to: sockaddr.self), socklen_t($0.count))
        }
        try #require(bound == 0 && listen(number, 1) == 0)
        return number
    }

    @Test func `a call on a closed connection reports the node as unreachable`() async throws {
        let path = NSTemporaryDirectory() + "peerbuild-\(UUID().uuidString).sock"
        defer { unlink(path) }
        let listener = try Self.listener(at: path)
        await #expect(throws: UnreachableError.self) {
            try await NodeConnection.with(anyOf: [.unix(path: path)]) { connection in
                close(listener)
                // Calls fail with an RPC error until the client notices that the connection has closed.
                while !Task.isCancelled {
                    do { _ = try await connection.control.listWorkers(.init()) } catch is RPCError {}
                }
            }
        }
    }
}
