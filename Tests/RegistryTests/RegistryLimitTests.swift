import HTTP
import Logging
import OCI
import Registry
import RegistryFixtures
import Synchronization
import Testing

/// Registries, and the proxies in front of them, that allow less than Distribution does.
@Suite struct RegistryLimitTests {
    private typealias Response = LoopbackHTTPServer.Response

    private static func with<Value>(
        _ answer: @escaping @Sendable (LoopbackHTTPServer.Request) -> Response,
        _ body: (Repository) async throws -> Value
    ) async throws -> (value: Value?, requests: [LoopbackHTTPServer.Request]) {
        let server = try await LoopbackHTTPServer.start(answer)
        let client = RegistryFixture.client()
        let reference = try Reference(parsing: "\(server.host)/app:1")
        let value = try? await body(client.repository(of: reference, credentials: AnonymousCredentials()))
        client.shutdown()
        try await server.stop()
        return (value, server.requests)
    }

    /// nginx answers 413 above `client_max_body_size`, by default 1 MiB.
    ///
    /// The rest is distribution-spec's "Pushing a blob in chunks".
    @Test(arguments: [(1 << 20, false), (1 << 20, true), (1 << 19, false)])
    func `a blob that is refused as too large is sent in chunks`(limit: Int, failsOnce: Bool) async throws {
        let bytes = (0..<(5 << 19)).map { UInt8(truncatingIfNeeded: $0 / 251) }
        let state = Mutex<(stored: [UInt8], fails: Bool, blob: [UInt8])>(([], failsOnce, []))
        let (outcome, requests) = try await Self.with { request in
            state.withLock { state in
                guard request.body.count <= limit else { return Response(413) }
                var place: [(String, String)] {
                    [("Location", "/upload/\(state.stored.count)/"), ("Range", "0-\(state.stored.count - 1)")]
                }
                let (start, end) = (state.stored.count, state.stored.count + request.body.count - 1)
                switch request.method {
                case "POST": state.stored = []
                case "GET": return Response(204, headers: place)
                case "PATCH":
                    guard request.target == "/upload/\(start)/", request.header("Content-Range") == "\(start)-\(end)"
                    else { return Response(416) }
                    if start > 0, exchange(&state.fails, with: false) { return Response(502) }
                    state.stored += request.body
                case "PUT":
                    state.blob = state.stored + request.body
                    return Response(201)
                default: return Response(404)
                }
                return Response(202, headers: place)
            }
        } _: {
            try await $0.upload(RegistryFixture.blob(bytes)) { HTTPBody(bytes) }
        }
        #expect(requests.count { $0.method == "DELETE" } == (limit == 1 << 20 ? 1 : 2), "refused uploads are removed")
        let chunks = requests.filter { $0.method == "PATCH" }.map { $0.body.count >> 19 }
        guard limit == 1 << 20 else {
            #expect(outcome == nil && chunks == [2])
            return
        }
        #expect(outcome == .uploaded && state.withLock { $0.blob == bytes })
        #expect(chunks == (failsOnce ? [2, 2, 2, 1] : [2, 2, 1]))
    }

    /// As ECR Public does (aws/containers-roadmap#2671).
    @Test func `a blob is found although HEAD is refused`() async throws {
        let bytes: [UInt8] = [1, 2, 3]
        let (descriptor, _) = try await Self.with {
            $0.method == "HEAD" ? Response(401) : Response(200, body: bytes)
        } _: {
            try await $0.blob(Digest.of(bytes))
        }
        #expect(descriptor == RegistryFixture.blob(bytes))
    }

    /// distribution-spec, "Listing Referrers".
    @Test(arguments: [3, 1000]) func `referrers are read from all pages, up to a limit`(pages: Int) async throws {
        let (found, _) = try await Self.with { request in
            let page = Int(request.target.split(separator: "=").last ?? "") ?? 1
            let entry = #"{"mediaType":"a/b","digest":"\#(Digest.of([UInt8(page)]))","size":\#(page)}"#
            let link = page < pages ? [("Link", "</v2/app/referrers/x?last=\(page + 1)>; rel=\"next\"")] : []
            return Response(200, headers: link, body: Array(#"{"schemaVersion":2,"manifests":[\#(entry)]}"#.utf8))
        } _: {
            try await $0.referrers(of: Digest.of([0]))
        }
        #expect(found?.map(\.size) == (pages == 3 ? [1, 2, 3] : nil))
    }

    private struct Warnings: LogHandler {
        let record: @Sendable (String) -> Void
        var metadata: Logger.Metadata = [:]
        var logLevel = Logger.Level.warning

        subscript(metadataKey key: String) -> Logger.Metadata.Value? {
            get { metadata[key] }
            set { metadata[key] = newValue }
        }

        func log(event: LogEvent) { record("\(event.metadata?["mirror"] ?? "")") }
    }

    @Test(arguments: [404, 500]) func `a mirror that fails is reported once`(status: Int) async throws {
        let mirror = try await LoopbackHTTPServer.start { _ in Response(status) }
        let registry = try await LoopbackHTTPServer.start { _ in Response(200, body: [1]) }
        var settings = RegistryHostConfiguration()
        settings.mirrors = [mirror.host]
        let reported = Mutex<[String]>([])
        let handler = Warnings { host in reported.withLock { $0.append(host) } }
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: settings], limits: HTTPLimits()),
            logger: Logger(label: "test") { _ in handler })
        for _ in 0..<2 {
            let reference = try Reference(parsing: "\(registry.host)/app:1")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            #expect(try await repository.readBlob(RegistryFixture.blob([1])) == [1])
        }
        client.shutdown()
        for server in [mirror, registry] { try await server.stop() }
        #expect(reported.withLock { $0 } == (status == 404 ? [] : [mirror.host]))
    }
}
