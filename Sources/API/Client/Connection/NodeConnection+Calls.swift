package import Protos
internal import GRPCCore
internal import LLB

/// Why a call that is no build failed, in the node's words.
package struct CallFailure: Error, Sendable, CustomStringConvertible {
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
        var request = Peerbuild_V1_ExplainRequest()
        request.ref = reference ?? ""
        return try await call("explain") { [request] in try await cluster.explain(request, options: Self.options) }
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
    /// Without `milliseconds` the node's own limit counts. Returns nil when the addressed node is too old for the call.
    ///
    /// - Throws: `CallFailure`.
    package func drainFully(
        node: String?, milliseconds: UInt32?, tell: @escaping @Sendable (String) -> Void
    ) async throws -> Peerbuild_V1_DrainProgress? {
        var request = Peerbuild_V1_DrainFullyRequest()
        request.node = node ?? ""
        if let milliseconds { request.timeoutMilliseconds = milliseconds }
        do {
            return try await cluster.drainFully(request, options: Self.options) { [address] response in
                for try await news in response.messages {
                    guard !news.over else { return news }
                    tell(news.text)
                }
                throw CallFailure("drain failed at \(address): the node ended the call without a result")
            }
        } catch let error as RPCError {
            guard error.code != .unimplemented else { return nil }
            throw CallFailure("drain failed at \(address): \(error.message)")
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
        at nodes: [String], filter: [String], tell: @escaping @Sendable (Peerbuild_V1_NodeUsage) -> Void
    ) async throws {
        var request = Peerbuild_V1_ClusterUsageRequest()
        request.nodes = nodes
        request.filter = filter
        try await call("du") { [request] in
            try await cluster.diskUsage(request, options: Self.options) { response in
                for try await news in response.messages { tell(news) }
            }
        }
    }

    /// Removes cache at nodes by name, or at all of the cluster without any; `tell` gets what goes, as it goes.
    package func prune(
        _ prune: Moby_Buildkit_V1_PruneRequest, at nodes: [String],
        tell: @escaping @Sendable (Peerbuild_V1_NodeUsage) -> Void
    ) async throws {
        var request = Peerbuild_V1_ClusterPruneRequest()
        request.nodes = nodes
        request.prune = prune
        try await call("prune") { [request] in
            try await cluster.prune(request, options: Self.options) { response in
                for try await news in response.messages { tell(news) }
            }
        }
    }

    /// Makes the call that a command of that name needs, and words its failure.
    func call<Result: Sendable>(_ name: String, _ body: () async throws -> Result) async throws -> Result {
        do {
            return try await body()
        } catch let error as RPCError {
            guard error.code != .unimplemented else {
                throw CallFailure("\(address) does not know `\(name)`; is it a PeerBuild node of this version?")
            }
            var text = "\(name) failed at \(address): \(error.message)"
            if case .tcp = address, error.code == .unavailable {
                text += "; " + Self.remedy(for: error.message)
            }
            throw CallFailure(text)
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
            return "the node wants a valid client certificate from its own CA; check --tlscert and --tlskey"
        }
        return "check that this is a node's --addr, not its --bind, and whether it needs --tlscacert"
    }
}
