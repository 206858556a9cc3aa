import Admission
import Authorization
import ClusterModel
import Foundation
import GRPCCore
import GRPCTransport
import Interfaces
import Logging
import OCI
import Synchronization
import Testing

@testable import ControlAPI

/// A server with TLS, and clients of several scopes.
extension ClientScopeTests {
    /// Collects the audit log's denials as `IDENTITY SCOPE METHOD`.
    struct AuditLog: LogHandler {
        final class Lines: Sendable {
            let denials = Mutex<[String]>([])
            /// The records with a target, as `IDENTITY OUTCOME TARGET`.
            let changes = Mutex<[String]>([])
        }

        let lines = Lines()
        var metadata: Logger.Metadata = [:]
        var logLevel = Logger.Level.critical

        var denials: [String] { lines.denials.withLock { $0 } }
        var changes: [String] { lines.changes.withLock { $0 } }

        subscript(metadataKey key: String) -> Logger.Metadata.Value? {
            get { metadata[key] }
            set { metadata[key] = newValue }
        }

        func log(event: LogEvent) {
            if let target = metadata["target"], let fields = event.metadata {
                let words = [fields["identity"], fields["outcome"], target].compactMap { $0?.description }
                lines.changes.withLock { $0.append(words.joined(separator: " ")) }
            }
            guard let fields = event.metadata, fields["outcome"]?.description == "denied" else { return }
            let line = ["identity", "scope", "method"].compactMap { fields[$0]?.description }.joined(separator: " ")
            lines.denials.withLock { $0.append(line) }
        }
    }

    struct Clients {
        let audit: AuditLog
        let images: MemoryImages
        let main: Harness
        let pullRequest: Harness
        let other: Harness
        let admin: Harness
        /// Connects a client of the scope `brief`, whose certificate expires in the given seconds.
        let connect: (Int, (Harness) async throws -> Void) async throws -> Void
        /// Connects another client of a scope.
        let connectIn: (String, (Harness) async throws -> Void) async throws -> Void
    }

    static func run(_ body: (Clients) async throws -> Void) async throws {
        let directory = NSTemporaryDirectory() + "pbscope-" + UUID().uuidString.prefix(8)
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        func write(_ issued: CertificateAuthority.Issued, as name: String) throws -> (certificate: String, key: String)
        {
            let path = "\(directory)/\(name)"
            try issued.certificate.write(toFile: path + ".pem", atomically: false, encoding: .utf8)
            try issued.key.write(toFile: path + ".key", atomically: false, encoding: .utf8)
            return (path + ".pem", path + ".key")
        }
        let authority = try CertificateAuthority()
        let root = try write(authority.export(), as: "ca").certificate
        let node = try write(authority.issueServer(hosts: ["localhost"], seconds: 3_600), as: "node")
        // The step's name makes each build's log a different blob.
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                build.emit(.vertex(VertexProgress(digest: .of([1]), inputs: [], name: build.request.reference)))
                return [:]
            }))
        let (history, audit, images) = (MemoryHistory(), AuditLog(), MemoryImages())
        let server = try APIServer(
            addresses: [try APIAddress("tcp://127.0.0.1:0")],
            tls: APITLS(authority: root, certificate: node.certificate, key: node.key), backend: backend,
            history: history, cluster: LoneNode(), images: images,
            logger: Logger(label: "test") { _ in audit })
        guard case .tcp(_, let port) = server.addresses[0] else { throw BuildError("the address is not TCP") }
        func connect(
            _ name: String, _ role: Role, _ path: String, seconds: Int = 3_600, _ use: (Harness) async throws -> Void
        ) async throws {
            let scope = try #require(CacheScope(path))
            let files = try write(
                authority.issueClient(name: name, role: role, scope: scope, seconds: seconds), as: name)
            let tls = try TLSContext.client(.init(authority: root, certificate: files.certificate, key: files.key))
            let socket = try await Socket.connect(
                host: "127.0.0.1", port: port, within: .seconds(5), on: try SocketPoller())
            try await withGRPCClient(transport: HTTP2ClientTransport(socket, tls: tls, authority: "localhost")) {
                try await use(
                    Harness(client: $0, backend: backend, history: history, server: server, directory: directory))
            }
        }
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.run() }
            try await connect("main", .build, "shop/main") { main in
                try await connect("pr", .build, "shop/main/pr-7") { pullRequest in
                    try await connect("other", .build, "bank") { other in
                        try await connect("admin", .admin, "ops") { admin in
                            try await body(
                                Clients(
                                    audit: audit, images: images, main: main, pullRequest: pullRequest, other: other,
                                    admin: admin
                                ) {
                                    try await connect("brief", .build, "brief", seconds: $0, $1)
                                } connectIn: {
                                    try await connect("more", .build, $0, $1)
                                })
                        }
                    }
                }
            }
            server.stop(grace: .seconds(1))
            try await group.waitForAll()
        }
    }
}
