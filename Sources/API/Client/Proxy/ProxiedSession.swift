internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// A client's session, which the proxy opens again at each coordinator.
///
/// A session is an HTTP/2 connection inside a call, and cannot be redirected. So the proxy is that connection's other end, and
/// relays the single calls of each node. It keeps nothing of their messages, except hashes of paths.
final class ProxiedSession: Sendable {
    private static let pinMethod = MethodDescriptor(fullyQualifiedService: ClientTraits.pinService, method: "Pin")
    private static let writingMethods: Set<String> = [
        "moby.filesync.v1.FileSend/DiffCopy", "containerd.services.content.v1.Content/Write",
    ]
    private static let pinsMax = 16_384
    private static let pinBytesMax = 256
    /// The most paths of local outputs whose hashes are kept.
    private static let pathsMax = 1 << 20

    private struct State {
        var obstacle: String?
        /// By the hash of a tag or a Git ref.
        var pins: [Substring: Substring] = [:]
        /// The hashes of the paths that the client has been sent, by exporter.
        var paths: [String: Set<Int>] = [:]
        /// Those that the current export has not listed yet.
        var missing: [String: Set<Int>] = [:]
    }

    let id: String
    private let call: RelayedCall
    private let contexts: SentContexts
    private let state = Mutex(State())

    init(_ call: RelayedCall, contexts: SentContexts) {
        self.contexts = contexts
        self.call = call
        id = call.header(ClientSessionTunnel.Header.id) ?? ""
    }

    /// Why its build cannot be repeated, with the remedy.
    var obstacle: String? { state.withLock(\.obstacle) }

    /// Runs until the client or a live node ends the session.
    func serve(for client: ProxiedClient) async throws -> Metadata {
        let tunnel = HTTP2Tunnel(.client, limits: FailoverProxy.limits)
        defer { tunnel.close(reason: "the client has ended its session") }
        defer { contexts.forget(id) }
        try call.respond([:])
        try await firstToEnd { [call] in
            try await tunnel.carry(receive: { try await call.receive() }, send: { try await call.send($0) })
        } or: {
            try await client.repeating { attempt in
                // A node that was given up must get no answer to its health checks.
                try await attempt.unlessLost {
                    try await attempt.run(starts: true) {
                        try await self.open(in: attempt, to: HTTP2ClientTransport(tunnel))
                    }
                }
            }
        }
        return [:]
    }

    private func open(in attempt: ProxyAttempt, to services: HTTP2ClientTransport) async throws {
        var metadata = call.metadata
        metadata.addString("/" + Self.pinMethod.fullyQualifiedMethod, forKey: ClientSessionTunnel.Header.method)
        let tunnel = HTTP2Tunnel(.server, limits: FailoverProxy.limits)
        try await attempt.connection.transport.withBulkCall(call.method, metadata: metadata) { node in
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    try await HTTP2ServerTransport(tunnel).serve { try await self.serve($0, at: services) }
                }
                defer { tunnel.close(reason: "the node has ended the session") }
                try await tunnel.carry(receive: { try await node.receive() }, send: { await node.send($0) })
            }
        }
        // A node that stops ends its sessions without an error.
        throw RPCError(code: .cancelled, message: "the node has ended the session")
    }

    private func serve(_ call: RelayedCall, at services: HTTP2ClientTransport) async throws -> Metadata {
        func forbidFailover(because reason: String) { state.withLock { $0.obstacle = $0.obstacle ?? reason } }
        if Self.writingMethods.contains(call.method.fullyQualifiedMethod) { contexts.noteWrite(in: id) }
        switch call.method.fullyQualifiedMethod {
        case "moby.filesync.v1.FileSync/DiffCopy":
            let check: @Sendable (Fsutil_Types_Packet) throws -> Void = contexts.check(of: call.metadata, in: id)
            return try await call.relay(
                to: services,
                inspectResponse: { if Self.isOfList($0) { try check(Fsutil_Types_Packet(serializedBytes: $0)) } })
        case Self.pinMethod.fullyQualifiedMethod:
            let pinned = try pin(Google_Protobuf_StringValue(serializedBytes: await call.request()).value)
            try await call.send([Google_Protobuf_StringValue(pinned).serializedBytes()])
            return [:]
        case "moby.upload.v1.Upload/Pull":
            forbidFailover(
                because: "its context came from standard input, which can be read only once; use a directory or a URL")
        case "moby.filesync.v1.FileSend/DiffCopy" where call.header("buildkit-exporter-multi-platform") == nil:
            forbidFailover(
                because:
                    "the client has begun to receive an archive (--load, or an --output of type tar, oci or docker); "
                    + "run it again, which uses the cache")
        case "moby.filesync.v1.FileSend/DiffCopy":
            return try await export(call, as: call.header("buildkit-attachable-exporter-id") ?? "", to: services)
        default: break
        }
        return try await call.relay(to: services)
    }

    /// Returns the first value that a node has reported for a name.
    private func pin(_ request: String) throws -> String {
        let fields = request.split(separator: " ")
        return try state.withLock { state in
            guard fields.count == 2, request.utf8.count <= Self.pinBytesMax else {
                throw RPCError(code: .invalidArgument, message: "a pin needs a name and a value")
            }
            if state.pins[fields[0]] == nil, state.pins.count < Self.pinsMax { state.pins[fields[0]] = fields[1] }
            return String(state.pins[fields[0]] ?? fields[1])
        }
    }

    /// Only the packets that list files have no type, and an empty one ends the list.
    private static func isOfList(_ packet: [UInt8]) -> Bool { packet.first != 0x08 }

    /// Relays a local output, and fails if it would leave the files of an interrupted one beside its own.
    private func export(
        _ call: RelayedCall, as exporter: String, to services: HTTP2ClientTransport
    ) async throws -> Metadata {
        state.withLock { $0.missing[exporter] = $0.paths[exporter] }
        return try await call.relay(to: services) { message in
            guard Self.isOfList(message) else { return }
            let path = try Fsutil_Types_Packet(serializedBytes: message).stat.path
            guard !path.isEmpty || self.state.withLock({ $0.missing[exporter, default: []].isEmpty }) else {
                throw RPCError(
                    proxy: "the node was lost while it wrote the local output, and the next one has made other files; "
                        + "empty the output directory, and run the build again")
            }
            guard !path.isEmpty else { return }
            self.state.withLock { state in
                state.missing[exporter]?.remove(path.hashValue)
                if state.paths[exporter]?.count ?? 0 < Self.pathsMax {
                    state.paths[exporter, default: []].insert(path.hashValue)
                } else {
                    state.obstacle = "its local output has more than \(Self.pathsMax) files; run it again"
                }
            }
        }
    }
}

extension HTTP2Tunnel {
    /// Carries the tunnel's bytes as the messages of `Control.Session`, until either side ends.
    fileprivate func carry(
        receive: @escaping @Sendable () async throws -> [[UInt8]]?,
        send: @escaping @Sendable ([[UInt8]]) async throws -> Void
    ) async throws {
        try await firstToEnd {
            while let messages = try await receive() {
                for message in messages {
                    let data = try Moby_Buildkit_V1_BytesMessage(serializedBytes: message).data
                    guard data.withUnsafeBytes({ self.receive($0) }) else { return }
                }
            }
        } or: {
            while let bytes = await nextOutput() {
                try await send([Moby_Buildkit_V1_BytesMessage.with { $0.data = Data(bytes) }.serializedBytes()])
            }
        }
    }
}
