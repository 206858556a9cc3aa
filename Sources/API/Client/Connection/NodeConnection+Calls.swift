package import GRPCCore
internal import Interfaces
package import Protos
internal import SwiftProtobuf

/// The failure of a call other than a build, with the node's message.
package struct CallError: Error, Sendable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

extension NodeConnection {
    /// Makes a call for the command `name`, and converts a failure to a `CallError`.
    package func call<Response: Sendable>(
        _ name: String, timeout: Duration? = nil, _ body: (NodeConnection, CallOptions) async throws -> Response
    ) async throws -> Response {
        do {
            return try await body(self, Self.options(timeout: timeout))
        } catch let error as RPCError {
            guard error.code != .unimplemented else {
                throw CallError("\(address) does not support `\(name)`; check that it is a PeerBuild node")
            }
            var text = "\(name) failed at \(address): \(error.message)"
            // A node's own refusal has its remedy.
            if case .tcp = address, error.code == .unavailable, !error.message.hasPrefix("node ") {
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
        if message.contains("certificate verify failed") {
            return "check that --tlscacert is the CA of the node's certificate, and that neither has expired"
        }
        if ["unknown ca", "bad certificate", "certificate required", "certificate expired"].contains(where: {
            message.contains($0)
        }) {
            return "the node requires a valid client certificate from its own CA; check --tlscert and --tlskey"
        }
        return portRemedy
    }

    /// The advice for a TCP port that accepts a connection and closes it.
    static let portRemedy: String =
        "check that this is a node's --addr, not its --bind, and whether it needs --tlscacert or --context"

    // MARK: Builds

    /// Short, because the build has already finished and the summary is optional.
    private static let reportTimeout = Duration.seconds(2)

    /// Fetches a build's report.
    ///
    /// Returns nil on a timeout, or from a buildkitd.
    package func report(of reference: String) async -> Peerbuild_V1_ExplainResponse? {
        try? await cluster.explain(.with { $0.ref = reference }, options: Self.options(timeout: Self.reportTimeout))
    }

    /// Passes the dashboard's event stream to `receive` in chunks of complete lines, until it returns false.
    ///
    /// - Throws: `CallError`, also if the node ends the stream.
    package func watch(_ receive: @escaping @Sendable ([UInt8]) async -> Bool) async throws {
        do {
            try await builds.watch(.init(), options: Self.options) { response in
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
