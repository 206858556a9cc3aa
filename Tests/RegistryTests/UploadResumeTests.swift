import HTTP
import OCI
import Registry
import RegistryFixtures
import Synchronization
import Testing

/// Uploads through a gateway that passes on only the start of a request, and then answers 502.
@Suite struct UploadResumeTests {
    private typealias Response = LoopbackHTTPServer.Response
    private static let bytes = Array(UInt8(0)..<100)

    /// The upload of a registry whose URL changes with the stored size, as in Distribution 3.1.1.
    private struct Upload {
        /// The bytes that arrive of each of the first requests.
        var cuts: [Int]
        /// Replaces the response to a request for the upload's status.
        var status: Response?
        /// The status code that refuses to continue an upload.
        var refusal: Int?
        var stored: [UInt8] = []

        private var url: String { "/upload/\(stored.count)/" }

        mutating func answer(_ request: LoopbackHTTPServer.Request) -> Response {
            switch request.method {
            case "POST":
                stored = []
                return Response(202, headers: [("Location", url)])
            case "GET":
                let range = "0-\(max(0, stored.count - 1))"
                return status ?? Response(204, headers: [("Location", url), ("Range", range)])
            case "PUT":
                if !stored.isEmpty, let refusal { return Response(refusal) }
                let range = stored.isEmpty || request.body.isEmpty ? nil : "\(stored.count)-\(bytes.count - 1)"
                guard request.target.hasPrefix(url), request.header("Content-Range") == range else {
                    return Response(416)
                }
                let cut = cuts.isEmpty ? nil : cuts.removeFirst()
                stored += request.body.prefix(cut ?? .max)
                return Response(cut != nil ? 502 : stored == bytes ? 201 : 400)
            default: return Response(404)
            }
        }
    }

    /// Pushes the blob, and returns the size of each PUT; nil if the push fails.
    private static func sizes(pushingTo upload: Upload) async throws -> [Int]? {
        let state = Mutex(upload)
        let server = try await LoopbackHTTPServer.start { request in state.withLock { $0.answer(request) } }
        let client = RegistryFixture.client()
        let repository = client.repository(
            of: try Reference(parsing: "\(server.host)/app:1"), credentials: AnonymousCredentials())
        let outcome = try? await repository.upload(RegistryFixture.blob(bytes)) { HTTPBody(bytes) }
        client.shutdown()
        try await server.stop()
        return outcome == nil ? nil : server.requests.filter { $0.method == "PUT" }.map(\.body.count)
    }

    @Test(arguments: [0, 60, 100])
    func `only the bytes that the registry lacks are sent again`(arrived: Int) async throws {
        #expect(try await Self.sizes(pushingTo: Upload(cuts: [arrived])) == [100, 100 - arrived])
    }

    @Test func `an upload that makes progress is resumed more often than a request is retried`() async throws {
        let sizes = try await Self.sizes(pushingTo: Upload(cuts: Array(repeating: 10, count: 7)))
        #expect(sizes == [100, 90, 80, 70, 60, 50, 40, 30])
    }

    /// The first three are the responses of Distribution 2.8.2, crane 0.21.6 and Gitea 1.25.5.
    @Test(arguments: [(404, ""), (400, ""), (204, ""), (204, "0-100"), (204, "0--1"), (204, "0-\(Int64.max)")])
    func `without a valid offset, the upload starts over`(code: Int, range: String) async throws {
        let status = Response(code, headers: range.isEmpty ? [] : [("Range", range)])
        #expect(try await Self.sizes(pushingTo: Upload(cuts: [60], status: status)) == [100, 100])
    }

    @Test(arguments: [400, 416, 500])
    func `if the registry refuses its own offset, the upload starts over`(refusal: Int) async throws {
        #expect(try await Self.sizes(pushingTo: Upload(cuts: [60], refusal: refusal)) == [100, 40, 100])
    }

    @Test func `an upload that never gets further fails`() async throws {
        #expect(try await Self.sizes(pushingTo: Upload(cuts: Array(repeating: 60, count: 20), refusal: 416)) == nil)
    }
}
