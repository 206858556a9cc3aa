import Foundation
import RegistryFixtures
import Testing

@testable import HTTP

/// Proxies and certificate authorities from the environment.
@Suite struct HTTPEnvironmentTests {
    /// The expected values are those of Go's `http.ProxyFromEnvironment`.
    @Test(
        arguments: [
            ("*", ["https://a.example", "http://10.0.0.1"], []),
            ("other.example, *", ["https://a.example"], []),
            ("corp.example", ["https://corp.example", "https://a.b.CORP.example:5000"], ["https://xcorp.example"]),
            (".corp.example", ["https://a.corp.example"], ["https://corp.example"]),
            ("*.Corp.example", ["https://a.corp.example"], ["https://corp.example"]),
            ("a.example:5000", ["https://a.example:5000"], ["https://a.example", "https://a.example:500"]),
            (" ,a.example:443 ,", ["https://a.example"], ["http://a.example"]),
            ("10.1.0.0/17", ["http://10.1.127.9:5000"], ["http://10.1.128.0", "http://a.example"]),
            ("10.1.2.3,10.1.2.4:81", ["http://10.1.2.3:7", "http://10.1.2.4:81"], ["http://10.1.2.4"]),
            ("2.3", [], ["http://10.1.2.3"]),
            ("fd00::/8", ["http://[fd12::1]:5000"], ["http://[fe00::1]", "http://253.0.0.1"]),
            ("fd00::1,[fd00::2]:81", ["http://[fd00:0::1]", "http://[fd00::2]:81"], ["http://[fd00::2]"]),
            ("10.0.0.0/33,:80,a b", [], ["http://10.0.0.0", "http://a"]),
            ("", ["http://localhost:5000", "http://127.1.2.3", "http://[::1]"], ["http://a.example"]),
        ] as [(String, [String], [String])])
    func `NO_PROXY is interpreted as in Go`(value: String, direct: [String], proxied: [String]) throws {
        let settings = ProxySettings(environment: ["HTTP_PROXY": "p:1", "https_proxy": "p:1", "no_proxy": value])
        for url in direct + proxied {
            let address = try #require(HTTPAddress(url))
            #expect(settings.proxy(for: address) == (direct.contains(url) ? nil : "http://p:1"), "\(url)")
        }
    }

    @Test func `each scheme has its own proxy, and the upper-case variable has precedence`() throws {
        let settings = ProxySettings(environment: ["HTTPS_PROXY": "socks5://upper", "https_proxy": "lower"])
        #expect(settings.proxy(for: try #require(HTTPAddress("https://a.example"))) == "socks5h://upper")
        #expect(settings.proxy(for: try #require(HTTPAddress("http://a.example"))) == nil)
    }

    @Test func `the proxy is chosen again after each redirect`() async throws {
        let server = try await LoopbackHTTPServer.start { request in
            request.target == "/start" ? .init(302, headers: [("Location", "http://outside.invalid/a b")]) : .init(204)
        }
        let proxy = try await LoopbackHTTPServer.start { _ in
            .init(302, headers: [("Location", "http://\(server.host)/end")])
        }
        let client = HTTPClient(environment: HTTPEnvironment(["HTTP_PROXY": "ann:word@" + proxy.host]))
        #expect(try await client.send(HTTPRequest(url: "http://\(server.host)/start")).status == 204)
        #expect(proxy.requests.map(\.target) == ["http://outside.invalid/a%20b"])
        #expect(proxy.requests.first?.header("Proxy-Authorization") == "Basic YW5uOndvcmQ=")
        #expect(server.requests.map(\.target) == ["/start", "/end"])
        for server in [server, proxy] { try await server.stop() }
    }

    @Test func `the error for an invalid proxy omits its password`() async {
        let client = HTTPClient(environment: HTTPEnvironment(["HTTP_PROXY": "http://ann:marker@127.0.0.1:port"]))
        let error = await #expect(throws: HTTPError.self) {
            _ = try await client.send(HTTPRequest(url: "http://outside.invalid/"))
        }
        #expect(error?.description.contains("check HTTP_PROXY") == true)
        #expect(error?.description.contains("marker") == false)
    }

    @Test(arguments: [
        ("etc/pki/tls/certs/ca-bundle.crt", "SSL_CERT_DIR"), ("etc/ssl/cert.pem", "SSL_CERT_DIR"),
        ("etc/ssl/ca-bundle.pem", "SSL_CERT_DIR"), ("etc/ssl/certs/company.crt", "SSL_CERT_FILE"),
    ])
    func `the system's authorities are found as in Go, unless both variables replace them`(
        path: String, otherVariable: String
    ) throws {
        let root = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: root) }
        let file = URL(filePath: root + "/" + path)
        let pem = try String(contentsOfFile: root + "/ca.pem", encoding: .utf8)
        try FileManager.default.createDirectory(at: file.deletingLastPathComponent(), withIntermediateDirectories: true)
        var truncated = pem.split(separator: "\n")
        truncated.remove(at: 3)
        try (pem + truncated.joined(separator: "\n")).write(to: file, atomically: false, encoding: .utf8)
        for environment in [[:], [otherVariable: "/nonexistent"]] {
            #expect(SystemAuthorities(environment, root: root).pem == Array(pem.utf8))
        }
        let replaced = ["SSL_CERT_FILE": "/nonexistent", "SSL_CERT_DIR": "/nonexistent"]
        #expect(SystemAuthorities(replaced, root: root).pem.isEmpty)
    }

    /// HTTP/2's window limits uploads over a distance (moby/buildkit#1420); it has no reason phrases.
    @Test func `a large upload does not use HTTP 2, even if such a connection is open`() async throws {
        let files = try DockerRegistry.certificates()
        defer { try? FileManager.default.removeItem(atPath: files) }
        let registry = try await DockerRegistry.start(tls: files)
        defer { registry.stop() }
        let client = HTTPClient(environment: HTTPEnvironment(["SSL_CERT_FILE": files + "/ca.pem"]))
        defer { client.shutdown() }
        var reasons: [String] = []
        for size in [1_000, 100_000] {
            let body = HTTPBody([UInt8](repeating: 0, count: size))
            var request = HTTPRequest("POST", url: "https://\(registry.host)/v2/app/blobs/uploads/", body: body)
            (request.trust.certificate, request.trust.key) = (files + "/client.pem", files + "/client.key")
            let response = try await client.send(request)
            reasons.append(response.reason)
            await response.discard()
        }
        #expect(reasons == ["", "Accepted"])
    }

    @Test func `an authority is trusted through SSL_CERT_FILE or SSL_CERT_DIR`() async throws {
        let (files, other) = (try DockerRegistry.certificates(), try DockerRegistry.certificates())
        defer { for directory in [files, other] { try? FileManager.default.removeItem(atPath: directory) } }
        let registry = try await DockerRegistry.start(tls: files)
        defer { registry.stop() }
        var request = HTTPRequest(url: "https://\(registry.host)/v2/")
        (request.trust.certificate, request.trust.key) = (files + "/client.pem", files + "/client.key")
        // The directories also hold keys, and no file is named after a hash.
        for environment in [
            ["SSL_CERT_FILE": files + "/ca.pem"], ["SSL_CERT_DIR": "/nonexistent:" + files],
            ["SSL_CERT_FILE": files + "/ca.pem", "SSL_CERT_DIR": "/nonexistent"],
        ] {
            #expect(try await HTTPClient(environment: HTTPEnvironment(environment)).send(request).status == 200)
        }
        for environment in [[:], ["SSL_CERT_DIR": other]] {
            let client = HTTPClient(environment: HTTPEnvironment(environment))
            let failure = await #expect(throws: HTTPError.self) { try await client.send(request) }
            #expect(failure?.kind == .tls)
        }
    }
}
