internal import Admission
internal import ClusterModel
internal import DNS
internal import Files
internal import Foundation
internal import Glibc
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
                limits: HTTPLimits(), environment: HTTPEnvironment([:]), authority: authority,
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
                limits: HTTPLimits(), environment: HTTPEnvironment([:]),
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
                limits: HTTPLimits(), environment: HTTPEnvironment([:]),
                authority: try ProxyAuthority.generate(), directory: directory, judge: nil)
            let output = try await Self.run("curl -si --noproxy x http://\(server.host)/", in: proxy.namespace)
            _ = try await BlockingThread.run { proxy.stop() }
            #expect(output.hasPrefix("HTTP/1.1 304") && !output.contains("chunked"), "\(output)")
        }
        try await server.stop()
    }

    @Test func `requests and their bodies are charged to a share, and returned`() async throws {
        let (requests, bytes) = (ResourcePool(of: "requests", capacity: 1), ResourcePool(of: "bytes", capacity: 4))
        let server = try await LoopbackHTTPServer.start { _ in
            .init(200, body: Array("\(requests.total) \(bytes.total) ".utf8))
        }
        try await Self.withDirectory { directory in
            let proxy = try RecordingProxy(
                limits: HTTPLimits(), environment: HTTPEnvironment([:]),
                authority: try ProxyAuthority.generate(), directory: directory,
                shares: .init(requests: requests.share(of: .root), bodyBytes: bytes.share(of: .root)), judge: nil)
            let output = try await Self.run(
                "for body in 123 12345; do curl -sf --noproxy x -w '%{http_code};' -d $body http://\(server.host)/; done",
                in: proxy.namespace)
            _ = try await BlockingThread.run { proxy.stop() }
            #expect(output == "1 3 200;503;")
            #expect(requests.total == 0 && bytes.total == 0)
        }
        try await server.stop()
    }

    @Test func `the targets of redirects count towards the size of the log`() {
        var log = ProxyLog()
        log.add(.init(method: "GET", url: "a", status: 302, location: String(repeating: "b", count: 1 << 20)))
        #expect(log.capture.incomplete.map(\.reason) == ["too_many_requests"])
    }

    @Test func `the server gets the path as written, if the policy also allows what it means`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(200) }
        let origin = "http://\(server.host)"
        let allowed = ["/ok/a//b/../c", "/ok/./%7Ea/%2e%2e/b?../..", "/ok/@scope%2fname"]
        let denied = ["/ok/../no", "/no/../ok/a", "/ok//../no", "/ok/%2E%2e/no", "/ok/..%2fno", "/ok/..;/no"]
        try await Self.withDirectory { directory in
            let proxy = try RecordingProxy(
                limits: HTTPLimits(), environment: HTTPEnvironment([:]),
                authority: try ProxyAuthority.generate(), directory: directory
            ) { url in
                if url == origin + "/ok/old" { return .allow(url: origin + "/ok/new") }
                return url.hasPrefix(origin + "/ok/") ? .allow(url: url) : .deny(reason: "")
            }
            let urls = (allowed + denied + ["/ok/a/../old"]).map { "'\(origin)\($0)'" }.joined(separator: " ")
            _ = try await Self.run("curl -s --path-as-is --noproxy x \(urls)", in: proxy.namespace)
            _ = try await BlockingThread.run { proxy.stop() }
            #expect(server.requests.map(\.target) == allowed + ["/ok/new"])
        }
        try await server.stop()
    }

    /// Answers the queries that reach `socket` until `stopped` is raised, and returns their names.
    ///
    /// `a.test` has the address 127.0.0.1, and `six.test` has it in an AAAA record only. `two.test` first has an address
    /// at which nothing listens.
    private static func serveNames(on socket: FileDescriptor, until stopped: CancellationSignal) -> Set<String> {
        var (names, buffer) = (Set<String>(), [UInt8](repeating: 0, count: 512))
        var hasSentDeadAddress = false
        var requests = [stopped.descriptor, socket.number].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        while poll(&requests, 2, -1) <= 0 || requests[0].revents == 0 {
            var (client, length) = (sockaddr(), socklen_t(MemoryLayout<sockaddr>.size))
            let count = recvfrom(socket.number, &buffer, 512, 0, &client, &length)
            guard let query = DNSQuery(Array(buffer[..<max(0, count)])) else { continue }
            let isDead = query.kind == .a && query.name == "two.test" && !exchange(&hasSentDeadAddress, with: true)
            names.insert(query.name)
            let exists = ["a.test", "two.test", "six.test"].contains(query.name)
            let hasAddress = exists && query.kind == (query.name == "six.test" ? .aaaa : .a)
            var response = query.response(
                exists ? .success : .noSuchName, address: hasAddress ? [127, 0, 0, isDead ? 2 : 1] : nil)
            if hasAddress, query.kind == .aaaa {
                let record: [UInt8] = [
                    28, 0, 1, 0, 0, 1, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 127, 0, 0, 1,
                ]
                response = response.dropLast(13) + record
            }
            sendto(socket.number, response, response.count, 0, &client, length)
        }
        return names
    }

    @Test func `a program without proxy settings gets real answers, and reaches only the allowed names`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(200, body: Array("file;".utf8)) }
        let port = server.host.drop { $0 != ":" }
        let address = "127.53.\(getpid() >> 8 & 255).\(getpid() & 255)"
        let (socket, stopped) = (try NetworkSocket.open(address, "53", SOCK_DGRAM, .bind), try CancellationSignal())
        defer { stopped.raise() }
        let asked = BlockingThread.begin { Self.serveNames(on: socket, until: stopped) }
        try await Self.withDirectory { directory in
            let reports = Mutex<[String]>([])
            var limits = HTTPLimits()
            limits.egressLists.add(allow: ["a.test", "two.test", "six.test", "gone.test"], deny: [])
            // Nothing listens at the first server.
            let filter = try FilteredNetwork(
                limits: limits, environment: HTTPEnvironment([:]),
                resolver: ResolvConf("nameserver 127.54.0.1\nnameserver \(address)\n"), relaysLoopback: true,
                directory: directory
            ) { text in reports.withLock { $0.append(text) } }
            let output = try await Self.run(
                """
                busybox nslookup -type=SRV _http._tcp.a.test. >/dev/null
                for h in a.test. gone.test. b.test.; do getent ahostsv4 $h | head -n 1 | cut -d ' ' -f 1; done
                RES_OPTIONS=use-vc getent ahostsv4 c.test.; echo $?
                for h in a.test two.test six.test 192.0.2.1; do busybox wget -Y off -qO- http://$h\(port)/; done
                """, in: filter.namespace)
            filter.stop()
            #expect(output == "127.0.0.1\n2\nfile;file;file;")
            #expect(
                reports.withLock(\.self).map { $0.split(separator: " ")[3] }
                    == ["b.test", "c.test", "192.0.2.1" + port])
        }
        stopped.raise()
        let names = try await BlockingThread.run { asked.wait() }
        #expect(names == ["_http._tcp.a.test", "a.test", "gone.test", "two.test", "six.test"])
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
