internal import Foundation
package import GRPCCore
package import GRPCTransport
package import Interfaces
package import Protos
internal import Synchronization

/// A connection to one node or buildkitd, for the duration of one command.
package struct NodeConnection: Sendable {
    package typealias Transport = HTTP2ClientTransport

    /// BuildKit allows messages of this size in both directions.
    package static let messageBytesMax = 16 * 1_024 * 1_024
    /// The connect timeout of each address, in seconds.
    private static let connectTimeoutSeconds = 5
    /// Flow-control window of the connection and of each call.
    private static let windowBytes = 8 << 20

    package let address: APIAddress
    package let client: GRPCClient<Transport>
    package let transport: Transport

    package var control: Moby_Buildkit_V1_Control.Client<Transport> { .init(wrapping: client) }
    package var bridge: Moby_Buildkit_V1_Frontend_LLBBridge.Client<Transport> { .init(wrapping: client) }
    package var cluster: Peerbuild_V1_Cluster.Client<Transport> { .init(wrapping: client) }
    package var administration: Peerbuild_V1_Administration.Client<Transport> { .init(wrapping: client) }
    package var builds: Peerbuild_V1_Builds.Client<Transport> { .init(wrapping: client) }
    package var images: Peerbuild_V1_Images.Client<Transport> { .init(wrapping: client) }

    package static var options: CallOptions { options(timeout: nil) }

    static func options(timeout: Duration?) -> CallOptions {
        var options = CallOptions.defaults
        options.maxResponseMessageBytes = messageBytesMax
        options.timeout = timeout
        return options
    }

    /// PEM files for mutual TLS on `tcp://` addresses.
    package struct TLS: Sendable, Hashable {
        package var authority: String?
        package var certificate: String?
        package var key: String?
        /// The name that the certificate must have, or nil for the address's host.
        package var serverName: String?

        package init(
            authority: String? = nil, certificate: String? = nil, key: String? = nil, serverName: String? = nil
        ) {
            self.authority = authority
            self.certificate = certificate
            self.key = key
            self.serverName = serverName
        }
    }

    /// Connects to the first address that accepts, runs `body` and disconnects.
    ///
    /// Throws `UnreachableError` if no address accepts, or if `body` makes a call after the connection has closed.
    package static func with<Result: Sendable>(
        anyOf addresses: [APIAddress], tls: TLS? = nil, _ body: @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        let context = try tls.map { tls throws(CallError) in try tls.context() }
        let (address, socket) = try await connect(anyOf: addresses)
        let transport = Self.transport(over: socket, to: address, tls, context)
        do {
            return try await withGRPCClient(transport: transport) { client in
                try await body(NodeConnection(address: address, client: client, transport: transport))
            }
        } catch let error as RuntimeError where error.code == .clientIsStopped {
            // grpc-swift 2.4 fails running calls with `unavailable`, and later calls with this error of another type.
            var error: UnreachableError = UnreachableError(endedAt: address)
            if case .tcp = address { error.remedy = Self.portRemedy }
            throw error
        }
    }

    /// Returns the first address that accepts a connection.
    package static func firstListening(_ addresses: [APIAddress]) async throws -> APIAddress {
        let (address, socket) = try await connect(anyOf: addresses)
        socket.close()
        return address
    }

    private static func connect(anyOf addresses: [APIAddress]) async throws -> (APIAddress, Socket) {
        let watch = try SocketPoller()
        let limit = Duration.seconds(connectTimeoutSeconds)
        var failures: [UnreachableError.Failure] = []
        for address in addresses {
            do {
                switch address {
                case .unix(let path):
                    return (address, try await Socket.connect(path: path, within: limit, on: watch))
                case .tcp(let host, let port):
                    return (
                        address,
                        try await Socket.connect(host: host, port: port, within: limit, on: watch)
                    )
                }
            } catch {
                let isDenied = (error as? SocketError)?.number == EACCES
                failures.append(UnreachableError.Failure(address: address, reason: reason(error), isDenied: isDenied))
            }
        }
        throw UnreachableError(failures: failures)
    }

    private static func reason(_ error: any Error) -> String {
        guard let error = error as? SocketError else { return "\(error)" }
        return error.isTimeout ? "no answer within \(connectTimeoutSeconds) s" : error.reason
    }

    private static func transport(
        over socket: Socket, to address: APIAddress, _ tls: TLS?, _ context: TLSContext?
    ) -> Transport {
        var limits = HTTP2Limits()
        limits.windowBytes = windowBytes
        limits.messageBytesMax = messageBytesMax
        return switch address {
        case .unix: Transport(socket, tls: nil, authority: "localhost", limits: limits)
        case .tcp(let host, _): Transport(socket, tls: context, authority: tls?.serverName ?? host, limits: limits)
        }
    }
}

extension NodeConnection.TLS {
    /// The last context with the contents of its files, because OpenSSL 3 takes milliseconds to parse them.
    private static let last = Mutex<(contents: [Data?], context: TLSContext)?>(nil)

    /// Reads the files.
    fileprivate func context() throws(CallError) -> TLSContext {
        let paths = [authority, certificate, key]
        // A pipe can be read only once.
        let contents = paths.map { path -> Data? in
            var status = stat()
            guard let path, stat(path, &status) == 0, status.st_mode & S_IFMT == S_IFREG else { return nil }
            return FileManager.default.contents(atPath: path)
        }
        let isComparable = !contents.contains(nil)
        if isComparable, let last = Self.last.withLock({ $0 }), last.contents == contents { return last.context }
        do throws(TLSContext.FileError) {
            let context = try TLSContext.client(.init(authority: authority, certificate: certificate, key: key))
            Self.last.withLock { $0 = (contents, context) }
            return context
        } catch {
            throw CallError("\(error.part.rawValue) '\(error.path)': \(error.reason)")
        }
    }
}

/// No node listens at any of the addresses.
package struct UnreachableError: Error, Sendable, CustomStringConvertible {
    package struct Failure: Sendable {
        package let address: APIAddress
        package let reason: String
        /// Whether the user lacks permission for the socket.
        ///
        /// A node may still be listening there.
        package var isDenied = false
    }

    package let failures: [Failure]
    /// Replaces the advice to start a node.
    package var remedy: String?

    /// Whether the user lacks permission for one of the sockets.
    package var isDenied: Bool { failures.contains(where: \.isDenied) }

    package var description: String {
        if case .unix(let path) = failures.first(where: \.isDenied)?.address {
            let group = (try? FileManager.default.attributesOfItem(atPath: path))?[.groupOwnerAccountName] as? String
            let remedy =
                group.flatMap {
                    $0 == "root" ? nil : "join its group with `sudo usermod -aG \($0) $USER` and log in again"
                }
                ?? "change the group of the socket and its directory to one of yours (chgrp)"
            return "you have no permission to use the node's socket \(path); run the command with sudo, or \(remedy)"
        }
        return "no node reachable: " + failures.map { "\($0.address) (\($0.reason))" }.joined(separator: ", ")
            + "; " + (remedy ?? "start one with `peerbuild node`, or select another with --addr")
    }
}

extension UnreachableError {
    package init(at address: APIAddress, reason: String) {
        self.init(failures: [Failure(address: address, reason: reason)])
    }

    /// Creates the error for a call after the connection has closed.
    init(endedAt address: APIAddress) {
        self.init(at: address, reason: "the connection has ended")
    }
}
