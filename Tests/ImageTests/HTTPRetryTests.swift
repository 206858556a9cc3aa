import ContentStore
import Foundation
import Interfaces
import RegistryFixtures
import Synchronization
import Testing

@testable import Exporters
@testable import ImageSource

/// Download servers that fail temporarily.
@Suite struct HTTPRetryTests {
    @Test(arguments: [
        LoopbackHTTPServer.Response(503, headers: [("Retry-After", "0")]), .init(500),
        .init(200, body: Array("broken".utf8), cutAfter: 2),
    ])
    func `a download succeeds on retry after a temporary failure`(first: LoopbackHTTPServer.Response) async throws {
        let requested = Mutex(0)
        let server = try await LoopbackHTTPServer.start { _ in
            let isFirst = requested.withLock { requested in
                requested += 1
                return requested == 1
            }
            return isFirst
                ? first
                : LoopbackHTTPServer.Response(200, body: Array("data".utf8))
        }
        try await ImageFixture.with { node in
            let source = try HTTPSource(
                content: node.content, snapshots: node.snapshots, cacheDirectory: node.directory + "/http")
            defer { source.shutdown() }
            let file = try await source.resolve(
                "http://\(server.host)/file", attributes: try HTTPAttributes(attributes: [:]),
                context: OperationContext())
            #expect(try node.content.reader(of: file.digest).size == 4)
        }
        try await server.stop()
    }
}
