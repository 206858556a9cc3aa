internal import Cluster
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// A build's client as seen from a node that exports the build's result for its coordinator.
///
/// The coordinator relays files and directories without storing them. The client's own directories and content stores
/// are not available to other nodes.
final class RemoteClient: ClientSession {
    let id: String
    let sharedKey = ""
    private let services: RemoteSession
    private let trees: any TreeSender

    init(build: BuildID, coordinator: PeerID, dialer: any PeerDialer, trees: any TreeSender) {
        id = build.rawValue
        services = RemoteSession(requester: .build(build), coordinator: coordinator, dialer: dialer)
        self.trees = trees
    }

    // MARK: Outputs

    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws {
        try await output(.fileOutput(UInt32(clamping: index)), metadata) { output in
            try await withThrowingTaskGroup(of: Bool.self) { group in
                group.addTask {
                    try await write(output)
                    await output.finishWriting()
                    return false
                }
                // A client that already has the file responds before all of it is sent.
                group.addTask {
                    try await output.waitForReply()
                    return true
                }
                while try await group.next() == false {}
                group.cancelAll()
            }
        }
    }

    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        try await output(.directoryOutput(UInt32(clamping: index)), [:]) { output in
            do {
                try await self.trees.send(directory, to: output, progress: progress)
                await output.finishWriting()
            } catch {
                // Prefer the coordinator's error, which is more informative than a broken stream.
                try output.reply.outcome?.get()
                throw error
            }
            try await output.waitForReply()
        }
    }

    private func output(
        _ kind: RemoteSession.Kind, _ metadata: [String: String],
        _ body: @escaping @Sendable (RemoteOutput) async throws -> Void
    ) async throws {
        try await services.dialer.withStream(.session, to: services.coordinator) { stream in
            try await stream.send(services.request(kind, metadata: metadata))
            let isDirectory = if case .directoryOutput = kind { true } else { false }
            try await body(RemoteOutput(stream, isDirectory: isDirectory))
        }
    }

    // MARK: Step services

    func secret(_ id: String) async throws -> [UInt8]? { try await services.secret(id) }
    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await services.credentials(forHost: host)
    }
    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await services.registryToken(for: request)
    }
    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { try await services.connectSSHAgent(id) }
    func hasSSHAgent(_ id: String) async throws -> Bool { try await services.hasSSHAgent(id) }
    func confirmPresence() async throws { try await services.confirmPresence() }

    // MARK: Coordinator-only services

    private struct CoordinatorOnlyError: ClientCausedError, CustomStringConvertible {
        var description: String { "only the coordinator of a build can read its client's files" }
    }

    func serves(_ method: String) -> Bool { false }

    func receiveDirectory(
        _ request: DirectoryRequest, into sink: any DirectorySink, progress: @escaping @Sendable (Int64) -> Void
    ) async throws { throw CoordinatorOnlyError() }

    func relayDirectory(
        exporter index: Int, metadata: [String: String], from sender: any ByteDuplex
    ) async throws { throw CoordinatorOnlyError() }

    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        throw CoordinatorOnlyError()
    }

    func contentStore(_ store: String) -> any SessionContentStore { NoStore() }
    func waitUntilClosed() async {}

    private struct NoStore: SessionContentStore {
        func size(of digest: Digest) async throws -> Int64? { throw CoordinatorOnlyError() }

        func read(
            _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
        ) async throws { throw CoordinatorOnlyError() }

        func write(
            _ digest: Digest, size: Int64, name: String,
            _ body: @escaping @Sendable (any ByteSink) async throws -> Void
        ) async throws { throw CoordinatorOnlyError() }
    }
}

/// The exporting node's end of an output: writes go to the client, and reads return the client's packets.
final class RemoteOutput: ByteDuplex, ByteSink {
    /// The outcome, once the coordinator has reported it.
    let reply = Promise<Void>()
    private let stream: any PeerStream

    /// Directory packets are sent whole with a frame type, because the one that ends a list is empty.
    ///
    /// File data is not framed.
    private let isDirectory: Bool

    init(_ stream: any PeerStream, isDirectory: Bool) {
        self.stream = stream
        self.isDirectory = isDirectory
    }

    /// Returns the client's next packet; nil once the coordinator has replied.
    func read() async throws -> [UInt8]? {
        guard let message = try await stream.receive() else { throw PeerCallError.ended }
        if message.first == OutputFrameType.packet { return Array(message.dropFirst()) }
        let answer = try Peerbuild_Peer_V1_SessionReply(serializedBytes: Array(message.dropFirst()))
        if answer.error.isEmpty { reply.fulfil(()) } else { reply.fail(VertexFailure(answer.error)) }
        return nil
    }

    func write(_ bytes: [UInt8]) async throws {
        guard isDirectory else { return try await StreamDuplex(stream).write(bytes) }
        try await stream.send([OutputFrameType.packet] + bytes)
    }

    func finishWriting() async { await stream.finish() }
    func close() { stream.reset() }

    /// Waits until the client has received everything.
    func waitForReply() async throws {
        while reply.outcome == nil, try await read() != nil {}
        try reply.outcome?.get()
    }
}

/// The first byte of each message that a coordinator sends back on the stream of an output.
package enum OutputFrameType {
    /// A packet from the client.
    package static let packet: UInt8 = 0
    /// A `SessionReply`: the client has received everything, or has failed.
    package static let reply: UInt8 = 1
}
