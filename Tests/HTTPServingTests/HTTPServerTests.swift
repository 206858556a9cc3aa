import Admission
import Files
import Glibc
import HTTP
import HTTPServing
import Synchronization
import Testing

@Suite(.timeLimit(.minutes(1))) struct HTTPServerTests {
    /// Runs `body` with the URL of a server on loopback.
    private func serving(
        _ limits: HTTPServerLimits = HTTPServerLimits(), _ handler: @escaping HTTPServer.Handler,
        authorize: HTTPServer.Authorizer? = nil, accounts: @escaping HTTPServer.Accounts = { _ in .root },
        _ body: (String) async throws -> Void
    ) async throws {
        let descriptor = socket(AF_INET, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        var address = sockaddr_in()
        (address.sin_family, address.sin_addr.s_addr) = (sa_family_t(AF_INET), inet_addr("127.0.0.1"))
        var length = socklen_t(MemoryLayout<sockaddr_in>.size)
        withUnsafeMutablePointer(to: &address) {
            $0.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                _ = (bind(descriptor, $0, length), listen(descriptor, 16), getsockname(descriptor, $0, &length))
            }
        }
        let server = try HTTPServer(
            listening: descriptor, access: .loopback, openPaths: ["/open"], limits: limits, authorize: authorize,
            accounts: accounts, handler: handler)
        var failure: (any Error)?
        do { try await body("http://127.0.0.1:\(address.sin_port.bigEndian)") } catch { failure = error }
        await server.stop()
        if let failure { throw failure }
    }

    private func roundTrip(
        _ url: String, method: String = "GET", _ name: String = "X-A", _ value: String = "b"
    ) async throws
        -> String
    {
        let client = HTTPClient()
        defer { client.shutdown() }
        var request = HTTPRequest(method, url: url)
        request.set(name, value)
        let answer = try await client.send(request)
        var bytes: [UInt8] = []
        for try await piece in answer.body { bytes += piece }
        return answer.status == 200 ? String(decoding: bytes, as: UTF8.self) : "\(answer.status)"
    }

    @Test func `requests with a foreign host, another method or oversized headers are rejected`() async throws {
        try await serving(HTTPServerLimits(), { .text("\($0.path) \($0.query["q"] ?? "") \($0.headers["x-a"] ?? "")") })
        {
            url in
            let answers = [
                try await roundTrip(url + "/a%20b?q=1%262"), try await roundTrip(url, "Host", "localhost:9"),
                try await roundTrip(url, "Host", "127.0.0.1.example.org"),
                try await roundTrip(url + "/open", "Host", "example.org"),
                try await roundTrip(url, method: "DELETE"),
                try await roundTrip(url, "Cookie", String(repeating: "c", count: 40_000)),
            ]
            #expect(answers == ["/a b 1&2 b\n", "/  \n", "403", "/open  \n", "405", "431"])
        }
    }

    @Test func `a stream outlives the idle timeout, while a slow handler gets status 503`() async throws {
        var limits = HTTPServerLimits()
        (limits.idleTimeoutSeconds, limits.responseTimeoutSeconds) = (1, 2)
        let (late, isLate) = AsyncStream.makeStream(of: Void.self)
        let handler: HTTPServer.Handler = { request in
            guard request.path == "/stream" else {
                try? await Task.sleep(for: .seconds(600))
                isLate.finish()
                return .text("late")
            }
            return HTTPServerResponse(
                type: "text/plain",
                body: .stream { stream in
                    try await stream.write("a")
                    for await _ in late {}
                    try await stream.write("b")
                })
        }
        try await serving(limits, handler) { url in
            async let streamed = roundTrip(url + "/stream")
            let answers = [try await roundTrip(url), try await streamed]
            #expect(answers == ["503", "ab"])
        }
    }

    @Test func `an open stream breaks when its client is no longer allowed`() async throws {
        let isRevoked = Atomic(false)
        let authorize: HTTPServer.Authorizer = { _, _, _ in
            isRevoked.load(ordering: .relaxed) ? .text("revoked", status: 403) : nil
        }
        let handler: HTTPServer.Handler = { _ in
            isRevoked.store(true, ordering: .relaxed)
            return HTTPServerResponse(
                type: "text/plain",
                body: .stream { stream in
                    try await stream.write("a")
                    try await Task.sleep(for: .seconds(20))
                })
        }
        try await serving(HTTPServerLimits(), handler, authorize: authorize) { url in
            let (streamed, next) = (try? await roundTrip(url), try await roundTrip(url))
            #expect(streamed == nil && next == "403")
        }
    }

    @Test func `a stalled download loses its slot when its client is no longer allowed`() async throws {
        var limits = HTTPServerLimits()
        (limits.downloadsMax, limits.idleTimeoutSeconds) = (1, 600)
        let file = try FileDescriptor.open("/dev/zero", O_RDONLY)
        let isRevoked = Atomic(false)
        let authorize: HTTPServer.Authorizer = { request, _, _ in
            request.path == "/large" && isRevoked.load(ordering: .relaxed) ? .text("revoked", status: 403) : nil
        }
        let handler: HTTPServer.Handler = { request in
            let size: Int64 = request.path == "/large" ? 1 << 32 : 1
            return HTTPServerResponse(type: "text/plain", body: .file(file, 0..<size) { $0.upperBound })
        }
        try await serving(limits, handler, authorize: authorize) { url in
            let client = HTTPClient()
            defer { client.shutdown() }
            let stalled = try await client.send(HTTPRequest(url: url + "/large"))
            #expect(try await roundTrip(url) == "429")
            isRevoked.store(true, ordering: .relaxed)
            while try await roundTrip(url) != "\0" { try await Task.sleep(for: .milliseconds(50)) }
            withExtendedLifetime(stalled) {}
        }
    }

    /// With its own timeout, libmicrohttpd 0.9.75 uses a second of CPU time for each such connection.
    @Test func `an idle connection is closed without using CPU time`() async throws {
        var limits = HTTPServerLimits()
        limits.idleTimeoutSeconds = 1
        let handler: HTTPServer.Handler = { _ in .text("ok") }
        try await serving(limits, handler) { url in
            let port = try #require(url.split(separator: ":").last.flatMap { UInt16($0) })
            let client = FileDescriptor(socket(AF_INET, Int32(SOCK_STREAM.rawValue), 0))
            var address = sockaddr_in()
            (address.sin_family, address.sin_port) = (sa_family_t(AF_INET), port.bigEndian)
            address.sin_addr.s_addr = UInt32(0x7F00_0001).bigEndian
            let status = withUnsafeBytes(of: address) {
                connect(client.number, $0.bindMemory(to: sockaddr.self).baseAddress, socklen_t($0.count))
            }
            try #require(status == 0)
            let before = clock()
            while !client.isReadable() { try await Task.sleep(for: .milliseconds(50)) }
            #expect(clock() - before < 400_000, "microseconds")
        }
    }

    @Test func `a stalled download occupies a slot until its idle timeout, while other requests are answered`()
        async throws
    {
        var limits = HTTPServerLimits()
        (limits.downloadsMax, limits.idleTimeoutSeconds) = (1, 2)
        var name = Array("/tmp/peerbuild-download-XXXXXX".utf8CString)
        let file = FileDescriptor(mkstemp(&name))
        try #require(unlink(name) == 0 && ftruncate(file.number, 1 << 32) == 0)
        let handler: HTTPServer.Handler = { request in
            guard let size = request.query["size"].flatMap({ Int64($0) }) else { return .text("ok") }
            return HTTPServerResponse(type: "text/plain", body: .file(file, 0..<size))
        }
        try await serving(limits, handler) { url in
            let client = HTTPClient()
            defer { client.shutdown() }
            let stalled = try await client.send(HTTPRequest(url: url + "/?size=\(1 << 32)"))
            let answers = [try await roundTrip(url + "/?size=1"), try await roundTrip(url)]
            #expect(answers == ["429", "ok\n"])
            while try await roundTrip(url + "/?size=1") != "\0" { try await Task.sleep(for: .milliseconds(50)) }
            withExtendedLifetime(stalled) {}
        }
    }

    @Test(arguments: [(2_048, 8, "503"), (8, 64, "429")])
    func `a guest's open streams leave streams and connections to others`(
        connections: Int, streams: Int, status: String
    ) async throws {
        var limits = HTTPServerLimits()
        (limits.connectionsMax, limits.streamsMax) = (connections, streams)
        let handler: HTTPServer.Handler = { request in
            HTTPServerResponse(
                type: "text/plain",
                body: .stream { stream in
                    try await stream.write("a")
                    if request.path == "/open" { try await Task.sleep(for: .seconds(600)) }
                })
        }
        let accounts: HTTPServer.Accounts = {
            $0.headers["x-a"] == "team" ? Account(team: "shop") : Account(untrusted: ["shop", "guest-1"])
        }
        try await serving(limits, handler, accounts: accounts) { url in
            let client = HTTPClient()
            defer { client.shutdown() }
            let open = try await client.send(HTTPRequest(url: url + "/open"))
            #expect([try await roundTrip(url), try await roundTrip(url, "X-A", "team")] == [status, "a"])
            withExtendedLifetime(open) {}
        }
    }

    @Test(arguments: [true, false]) func `a stream is cancelled when its client disconnects or stops reading`(
        goes: Bool
    ) async throws {
        var limits = HTTPServerLimits()
        (limits.streamsMax, limits.idleTimeoutSeconds) = (1, goes ? 600 : 1)
        let (ends, ended) = AsyncStream.makeStream(of: Int.self)
        let handler: HTTPServer.Handler = { _ in
            HTTPServerResponse(
                type: "text/plain",
                body: .stream { stream in
                    var written = 0
                    defer { ended.yield(written) }
                    repeat {
                        try await stream.write([UInt8](repeating: 0, count: 1 << 16))
                        written += 1 << 16
                    } while !goes
                    try await Task.sleep(for: .seconds(600))
                })
        }
        try await serving(limits, handler) { url in
            let client = HTTPClient()
            let answer = try await client.send(HTTPRequest(url: url))
            if goes {
                #expect(try await roundTrip(url) == "503")
                client.shutdown()
            }
            let written = await ends.first { _ in true }
            #expect(written ?? .max < 100 << 20)
            withExtendedLifetime((client, answer)) {}
        }
    }
}
