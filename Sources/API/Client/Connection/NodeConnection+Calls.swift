internal import GRPCCore
package import Interfaces
internal import LLB
package import Protos
internal import SwiftProtobuf

/// The failure of a call other than a build, with the node's message.
package struct CallError: Error, Sendable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

/// Administrative calls.
///
/// Each throws `CallError`.
extension NodeConnection {
    package func clusterStatus() async throws -> Peerbuild_V1_StatusResponse {
        try await call("status") { try await cluster.status(Peerbuild_V1_StatusRequest(), options: Self.options) }
    }

    /// Runs the checks of `peerbuild doctor` on all members.
    package func diagnose(timeout: Duration) async throws -> [Peerbuild_V1_Finding] {
        var options = Self.options
        options.timeout = timeout
        return try await call("doctor") { [options] in try await cluster.diagnose(.init(), options: options).findings }
    }

    /// Lists the workers through BuildKit's API.
    ///
    /// A draining node rejects the call.
    package func workers() async throws -> [(id: String, platforms: [String])] {
        try await call("debug workers") { try await control.listWorkers(.init(), options: Self.options).record }
            .map { worker in
                let parts = worker.platforms.map { [$0.os, $0.architecture, $0.variant] }
                return (worker.id, parts.map { $0.filter { !$0.isEmpty }.joined(separator: "/") })
            }
    }

    /// Explains a build, or the last build if `reference` is nil.
    package func explain(_ reference: String?) async throws -> Peerbuild_V1_ExplainResponse {
        try await call("explain") {
            try await cluster.explain(.with { $0.ref = reference ?? "" }, options: Self.options)
        }
    }

    /// Cordons or uncordons a node.
    package func cordon(node: String, _ isCordoned: Bool) async throws {
        var request = Peerbuild_V1_DrainRequest()
        request.node = node
        request.drain = isCordoned
        _ = try await call(isCordoned ? "cordon" : "uncordon") { [request] in
            try await cluster.drain(request, options: Self.options)
        }
    }

    /// Drains a node, or the connected node if `node` is nil, and returns the final progress message.
    ///
    /// `onEvent` receives the earlier messages. Without `milliseconds`, the node's own timeout applies.
    package func drainFully(
        node: String?, milliseconds: UInt32?, onEvent: @escaping @Sendable (String) -> Void
    ) async throws -> Peerbuild_V1_DrainProgress {
        var request = Peerbuild_V1_DrainFullyRequest()
        request.node = node ?? ""
        if let milliseconds { request.timeoutMilliseconds = milliseconds }
        return try await call("drain") { [request] in
            try await cluster.drainFully(request, options: Self.options) { [address] response in
                for try await response in response.messages {
                    guard !response.over else { return response }
                    onEvent(response.text)
                }
                throw CallError("drain failed at \(address): the node ended the call without a result")
            }
        }
    }

    package func leave() async throws {
        _ = try await call("leave") { try await cluster.leave(Peerbuild_V1_LeaveRequest(), options: Self.options) }
    }

    /// Lists or changes the cluster keys.
    ///
    /// `key` is the argument of the action.
    package func keys(_ action: Peerbuild_V1_KeysRequest.Action, _ key: String) async throws -> [Peerbuild_V1_Key] {
        var request = Peerbuild_V1_KeysRequest()
        request.action = action
        request.key = key
        return try await call("keys") { [request] in
            // A long timeout, because the response arrives only when all members have the change.
            var options = Self.options
            options.timeout = .seconds(120)
            return try await cluster.keys(request, options: options).keys
        }
    }

    /// Streams the cache usage of the given nodes, or of all nodes if the list is empty.
    package func diskUsage(
        at nodes: [String], filter: [String], onEvent: @escaping @Sendable (Peerbuild_V1_NodeUsage) -> Void
    ) async throws {
        var request = Peerbuild_V1_ClusterUsageRequest()
        request.nodes = nodes
        request.filter = filter
        try await call("du") { [request] in
            try await cluster.diskUsage(request, options: Self.options) { response in
                for try await response in response.messages { onEvent(response) }
            }
        }
    }

    /// Prunes the given nodes, or all nodes if the list is empty, and streams the removed records.
    package func prune(
        _ prune: Moby_Buildkit_V1_PruneRequest, at nodes: [String],
        onEvent: @escaping @Sendable (Peerbuild_V1_NodeUsage) -> Void
    ) async throws {
        var request = Peerbuild_V1_ClusterPruneRequest()
        request.nodes = nodes
        request.prune = prune
        try await call("prune") { [request] in
            try await cluster.prune(request, options: Self.options) { response in
                for try await response in response.messages { onEvent(response) }
            }
        }
    }

    /// Makes a call for the command `name`, and converts a failure to a `CallError`.
    func call<Result: Sendable>(_ name: String, _ body: () async throws -> Result) async throws -> Result {
        do {
            return try await body()
        } catch let error as RPCError {
            guard error.code != .unimplemented else {
                throw CallError("\(address) does not support `\(name)`; check that it is a PeerBuild node")
            }
            var text = "\(name) failed at \(address): \(error.message)"
            if case .tcp = address, error.code == .unavailable {
                text += "; " + Self.remedy(for: error.message)
            }
            throw CallError(text)
        }
    }

    /// Returns advice for a failed TCP connection.
    ///
    /// OpenSSL's TLS alerts and verification errors appear in `message`.
    private static func remedy(for message: String) -> String {
        if message.contains("mismatch") {
            return "use a name that the node's certificate has, in --addr or in --tlsservername"
        }
        if ["unknown ca", "bad certificate", "certificate required", "certificate expired"].contains(where: {
            message.contains($0)
        }) {
            return "the node requires a valid client certificate from its own CA; check --tlscert and --tlskey"
        }
        return "check that this is a node's --addr, not its --bind, and whether it needs --tlscacert"
    }

    // MARK: Builds

    /// Short, because the build has already finished and the summary is optional.
    private static let reportTimeout = Duration.seconds(2)

    /// Explains cache misses.
    ///
    /// For empty arguments, the node uses its defaults.
    package func why(step: String, build: String, against: String) async throws -> Peerbuild_V1_WhyResponse {
        var request = Peerbuild_V1_WhyRequest()
        (request.step, request.ref, request.against) = (step, build, against)
        return try await call("why") { [request] in
            try await Peerbuild_V1_Builds.Client(wrapping: client).why(request, options: Self.options)
        }
    }

    /// Fetches a build's report.
    ///
    /// Returns nil on a timeout, or from a buildkitd.
    func report(of reference: String) async -> BuildSummary.Report? {
        var (request, options) = (Peerbuild_V1_ExplainRequest(), Self.options)
        (request.ref, options.timeout) = (reference, Self.reportTimeout)
        guard let response = try? await cluster.explain(request, options: options) else { return nil }
        var report = BuildSummary.Report(
            coordinator: response.coordinator, slots: Int(response.coordinatorSlots), nodes: Int(response.nodes),
            peerBytes: Int64(clamping: response.bytesPulled), registryBytes: Int64(clamping: response.registryBytes))
        for vertex in response.vertices {
            report.steps[vertex.digest] = .init(node: vertex.node, outcome: vertex.outcome, seconds: vertex.seconds)
        }
        return report
    }

    /// Passes the dashboard's event stream to `receive` in chunks of complete lines, until it returns false.
    ///
    /// - Throws: `CallError`, also if the node ends the stream.
    package func watch(_ receive: @escaping @Sendable ([UInt8]) async -> Bool) async throws {
        do {
            try await Peerbuild_V1_Builds.Client(wrapping: client).watch(.init(), options: Self.options) { response in
                for try await response in response.messages where await !receive([UInt8](response.lines)) { return }
                throw RPCError(code: .unavailable, message: "the node has stopped")
            }
        } catch let error as RPCError {
            try Task.checkCancellation()
            let reason = error.code == .unimplemented ? "it is not a PeerBuild node" : error.message
            throw CallError("top failed at \(address): \(reason)")
        }
    }
}
