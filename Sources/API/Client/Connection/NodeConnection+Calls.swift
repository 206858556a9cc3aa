internal import GRPCCore
internal import SwiftProtobuf
internal import LLB
package import Protos

/// Why a call that is no build failed, in the node's words.
package struct CallError: Error, Sendable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

/// The calls that administrate; each throws `CallFailure`.
extension NodeConnection {
    package func clusterStatus() async throws -> Peerbuild_V1_StatusResponse {
        try await call("status") { try await cluster.status(Peerbuild_V1_StatusRequest(), options: Self.options) }
    }

    /// Runs the checks of `peerbuild doctor` on all members; fails if the node has not answered within `timeout`.
    package func diagnose(timeout: Duration) async throws -> [Peerbuild_V1_Finding] {
        var options = Self.options
        options.timeout = timeout
        return try await call("doctor") { [options] in try await cluster.diagnose(.init(), options: options).findings }
    }

    /// The workers, as BuildKit's API lists them; a node that drains refuses.
    package func workers() async throws -> [(id: String, platforms: [String])] {
        try await call("debug workers") { try await control.listWorkers(.init(), options: Self.options).record }
            .map { worker in
                let parts = worker.platforms.map { [$0.os, $0.architecture, $0.variant] }
                return (worker.id, parts.map { $0.filter { !$0.isEmpty }.joined(separator: "/") })
            }
    }

    /// Explains a build, or the last one without a reference.
    package func explain(_ reference: String?) async throws -> Peerbuild_V1_ExplainResponse {
        try await call("explain") { try await cluster.explain(.with { $0.ref = reference ?? "" }, options: Self.options) }
    }

    /// Keeps new steps from a node, or takes it back into service.
    package func cordon(node: String, _ isCordoned: Bool) async throws {
        var request = Peerbuild_V1_DrainRequest()
        request.node = node
        request.drain = isCordoned
        _ = try await call(isCordoned ? "cordon" : "uncordon") { [request] in
            try await cluster.drain(request, options: Self.options)
        }
    }

    /// Drains a node, or without a name the addressed one, and returns its last word; `tell` gets each earlier one.
    ///
    /// Without `milliseconds`, the node's own timeout applies.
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

    /// Shows or changes the cluster keys; `key` is what the action is about.
    package func keys(_ action: Peerbuild_V1_KeysRequest.Action, _ key: String) async throws -> [Peerbuild_V1_Key] {
        var request = Peerbuild_V1_KeysRequest()
        request.action = action
        request.key = key
        return try await call("keys") { [request] in
            // Longer than others: the answer comes when all members have the change.
            var options = Self.options
            options.timeout = .seconds(120)
            return try await cluster.keys(request, options: options).keys
        }
    }

    /// Asks nodes by name, or all of the cluster without any, what they keep; `tell` gets what each says as it comes.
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

    /// Removes cache at nodes by name, or at all of the cluster without any; `tell` gets what goes, as it goes.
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

    /// Makes the call that a command of that name needs, and words its failure.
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

    /// What to check after a TCP connection failed with `message`, in which OpenSSL names TLS alerts and verification errors.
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

    /// The build has its result: its summary is worth no longer wait.
    private static let reportTimeout = Duration.seconds(2)

    /// Tells why steps were not cached; empty texts leave the choice to the node.
    package func why(step: String, build: String, against: String) async throws -> Peerbuild_V1_WhyResponse {
        var request = Peerbuild_V1_WhyRequest()
        (request.step, request.ref, request.against) = (step, build, against)
        return try await call("why") { [request] in
            try await Peerbuild_V1_Builds.Client(wrapping: client).why(request, options: Self.options)
        }
    }

    /// Nil when the node gives none in time, as a buildkitd never does.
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

    /// Gives `take` the stream of the live page in pieces of whole lines, until it returns false.
    ///
    /// - Throws: `CallFailure`, also when the node ends the stream.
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
