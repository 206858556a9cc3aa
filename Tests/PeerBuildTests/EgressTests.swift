internal import ClusterModel
internal import Files
internal import Foundation
internal import HTTP
internal import Isolation
internal import OCI
internal import Processes
internal import RegistryFixtures
internal import Synchronization
internal import Tasks
internal import Testing

@testable internal import PeerBuild
@testable internal import Worker

/// The recording proxy and the egress filter, with real programs in their network namespaces.
@Suite(.timeLimit(.minutes(2))) struct EgressTests {
    private static func run(_ script: String, in namespace: NetworkNamespace) async throws -> String {
        try await BlockingThread.run {
            try namespace.run {
                let (_, output) = try SupervisedProgram.run(
                    ["/bin/sh", "-c", script],
                    environment: ProxyTrust.variables(replacing: ["PATH=/usr/bin:/bin", "RES_OPTIONS=ndots:0"]),
                    directory: "/",
                    limits: .init(timeout: .seconds(60), idleTimeout: .seconds(60), outputBytesMax: 999),
                    cancellation: try CancellationSignal(), onErrorOutput: { _ in })
                return String(decoding: output, as: UTF8.self)
            }
        }
    }

    private static func withDirectory(_ body: (String) async throws -> Void) async throws {
        let path = NSTemporaryDirectory() + "peerbuild-egress-\(UUID().uuidString)"
        try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: path) }
        try await body(path)
    }

    @Test func `requests in TLS are judged, converted and recorded, and nothing else leaves`() async throws {
        let server = try await LoopbackHTTPServer.start { .init(200, body: Array("file ".utf8) + $0.body) }
        let url = "http://\(server.host)/file"
        try await Self.withDirectory { directory in
            let authority = try ProxyAuthority.generate()
            try Data(authority.certificate.utf8).write(to: URL(filePath: directory + "/ca"))
            let proxy = try RecordingProxy(
                EgressLists(), limits: HTTPLimits(), environment: HTTPEnvironment([:]), authority: authority,
                directory: directory
            ) { ["https://files.test/a", url].contains($0) ? .allow(url: url) : .deny(reason: "no") }
            let output = try await Self.run(
                """
                get() { curl -s --cacert \(directory)/ca -w '%{http_code};' "$@"; }
                get https://FILES.test:443/a https://files.test/b; get --noproxy x -d body \(url); get \(url)
                """, in: proxy.namespace)
            let log = try await BlockingThread.run { proxy.stop() }
            #expect(output == "file 200;no\n403;file body200;000;")
            #expect(log.text.hasPrefix("proxy network requests:\n- GET \(url) -> 200\n"))
            #expect(log.capture.materials == [url: Digest.of(Array("file ".utf8))])
            #expect(log.capture.incomplete.map(\.reason) == ["method_not_materializable"])
        }
        try await server.stop()
    }

    @Test func `plain HTTP in a tunnel is judged and recorded`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(200, body: Array("file ".utf8)) }
        let url = "http://\(server.host)/file"
        try await Self.withDirectory { directory in
            let proxy = try RecordingProxy(
                EgressLists(), limits: HTTPLimits(), environment: HTTPEnvironment([:]),
                authority: try ProxyAuthority.generate(), directory: directory
            ) { $0 == url ? .allow(url: url) : .deny(reason: "no") }
            let output = try await Self.run(
                "curl -s --proxytunnel --noproxy x -w '%{http_code};' \(url) \(url)2", in: proxy.namespace)
            let log = try await BlockingThread.run { proxy.stop() }
            #expect(output == "file 200;no\n403;")
            #expect(log.capture.materials == [url: Digest.of(Array("file ".utf8))])
        }
        try await server.stop()
    }

    @Test func `a response without a body leaves no bytes on the connection`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(304) }
        try await Self.withDirectory { directory in
            let proxy = try RecordingProxy(
                EgressLists(), limits: HTTPLimits(), environment: HTTPEnvironment([:]),
                authority: try ProxyAuthority.generate(), directory: directory, judge: nil)
            let output = try await Self.run("curl -si --noproxy x http://\(server.host)/", in: proxy.namespace)
            _ = try await BlockingThread.run { proxy.stop() }
            #expect(output.hasPrefix("HTTP/1.1 304") && !output.contains("chunked"), "\(output)")
        }
        try await server.stop()
    }

    @Test func `the targets of redirects count towards the size of the log`() {
        var log = ProxyLog()
        log.add(.init(method: "GET", url: "a", status: 302, location: String(repeating: "b", count: 1 << 20)))
        #expect(log.capture.incomplete.map(\.reason) == ["too_many_requests"])
    }

    @Test func `a program without proxy settings reaches only the allowed names`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(200, body: Array("file".utf8)) }
        let port = server.host.drop { $0 != ":" }
        try await Self.withDirectory { directory in
            let reports = Mutex("")
            // libcurl resolves the subdomains of localhost itself.
            let filter = try FilteredNetwork(
                EgressLists([EgressRules(allow: ["a.localhost"])]), limits: HTTPLimits(),
                environment: HTTPEnvironment([:]), directory: directory
            ) { text in reports.withLock { $0 += text } }
            defer { filter.stop() }
            let output = try await Self.run(
                "for h in a.localhost b.localhost 192.0.2.1; do busybox wget -Y off -qO- http://$h\(port)/; done",
                in: filter.namespace)
            #expect(output == "file")
            let text = reports.withLock(\.self)
            #expect(text.contains("b.localhost is blocked") && text.contains("192.0.2.1\(port) is blocked"), "\(text)")
        }
        try await server.stop()
    }

    @Test func `the CA leaves the bundle, and the step's own changes stay`() async throws {
        try await Self.withDirectory { directory in
            try FileManager.default.createDirectory(atPath: directory + "/etc/ssl", withIntermediateDirectories: true)
            let bundle = URL(filePath: directory + "/etc/ssl/cert.pem")
            try Data("old\n".utf8).write(to: bundle)
            let trust = try ProxyTrust("CA\n", root: try RootedTree(directory))
            let during = try String(contentsOf: bundle, encoding: .utf8)
            #expect(during.contains("CA\n"))
            try Data((during + "new\n").utf8).write(to: bundle)
            try trust?.remove()
            #expect(try String(contentsOf: bundle, encoding: .utf8) == "old\nnew\n")
        }
    }

    @Test func `a redirect has the digest of its target, and a changed file makes the capture incomplete`() {
        var log = ProxyLog()
        log.add(.init(method: "GET", url: "a", status: 302, location: "b"))
        log.add(.init(method: "GET", url: "loop", status: 302, location: "loop"))
        for byte: UInt8 in [1, 2] { log.add(.init(method: "GET", url: "b", status: 200, digest: Digest.of([byte]))) }
        #expect(log.capture.materials == ["a": Digest.of([1]), "b": Digest.of([1])])
        #expect(log.capture.incomplete.map(\.reason) == ["content_changed"])
    }
}
