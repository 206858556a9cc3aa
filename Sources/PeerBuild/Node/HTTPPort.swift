internal import Admission
internal import Authorization
internal import ClusterModel
internal import ControlAPI
internal import Daemon
internal import Foundation
internal import GRPCTransport
internal import HTTPServing
internal import Interfaces
internal import Logging
internal import Sockets

/// A node's HTTP port.
///
/// It is bound before the node starts, because the node announces the port to peers and blocks it for steps.
struct HTTPPort {
    private let socket: ListeningSocket
    let address: PeerAddress
    private let access: HTTPServer.Access
    /// The default port, if it was in use and another one was chosen.
    private let takenPort: UInt16?

    /// Returns nil for `--http off`.
    init?(_ configuration: NodeConfiguration) throws {
        guard let wanted = configuration.http.address.requested else { return nil }
        let api = configuration.api
        let listening = APIAddress.tcp(host: wanted.host, port: wanted.port)
        try APIAddress.checkExposure(
            [listening], hasTLS: api.authenticatesClients, allowsPlaintext: api.isInsecure)
        access = listening.isLocal ? .loopback : try api.tls.map(Self.access) ?? .everybody
        socket = try Self.open(wanted, mayMove: configuration.http.address == .automatic)
        guard case .tcp(let host, let port) = socket.address else { preconditionFailure("\(socket.address) is no TCP") }
        address = PeerAddress(host: host, port: port)

        takenPort = wanted.port != 0 && wanted.port != port ? wanted.port : nil
    }

    private static func open(_ wanted: PeerAddress, mayMove: Bool) throws -> ListeningSocket {
        do throws(APIServerError) { return try ListeningSocket.open(.tcp(host: wanted.host, port: wanted.port)) } catch
        {
            guard case .inUse = error else { throw ConfigurationError(problems: ["--http: \(error)"]) }
            if mayMove { return try open(PeerAddress(host: wanted.host, port: 0), mayMove: false) }
            throw ConfigurationError(problems: [
                "--http: \(wanted) is in use by another process; stop it, choose another port, or use --http off"
            ])
        }
    }

    private static func access(_ files: APITLS) throws -> HTTPServer.Access {
        guard let authority = files.authority else { return .everybody }
        func text(_ path: String, _ option: String) throws -> String {
            do { return try PEMFile.read(path) } catch {
                throw ConfigurationError(problems: ["\(option): \(error.reason)"])
            }
        }
        return .certified(
            authority: try text(authority, "--tlscacert"), certificate: try text(files.certificate, "--tlscert"),
            key: try text(files.key, "--tlskey"))
    }

    var hasTLS: Bool { access.hasTLS }

    /// On loopback, builds and images need a token, or access to the node's socket.
    private func screening(_ running: RunningNode) -> HTTPServer.Screening? {
        guard case .loopback = access, let gate = running.gate else { return nil }
        return HTTPServer.Screening { [api = running.server] request in
            api.lacksToken(path: request.path, authorization: request.headers["authorization"])
        } denial: { request, connection in
            guard let reason = gate.refusal(of: connection) else { return nil }
            guard Routes.registryPaths.contains(request.path) else {
                return .text("\(reason); open a link from `peerbuild dashboard`", status: 403)
            }
            return Routes.registryPaths.failure(
                "\(reason); log in with the output of `peerbuild image token` as the password", 401)
        }
    }

    /// Starts serving requests.
    func serve(_ running: RunningNode, logger: Logger) throws -> HTTPServer {
        let node = running.node
        let routes = Routes(node: node, records: running.server.records) { running.server.certificateExpiry }
        let authorize: HTTPServer.Authorizer = { [hasTLS, api = running.server] request, certificate, client in
            guard let role = AccessRules.role(forPath: request.path) else { return .text("not found", status: 404) }
            let authorization = request.headers["authorization"]
            // The handler has authorized a pull. A download may outlast its credentials, but not its identity.
            guard !Routes.registryPaths.contains(request.path) else {
                let isRevoked = api.isRevoked(
                    path: request.path, certificate: certificate, authorization: authorization)
                return isRevoked ? .text("the client is revoked", status: 403) : nil
            }
            let denial = api.denial(
                ofPath: request.path, needing: role, certificate: certificate, authorization: authorization,
                hasTLS: hasTLS, from: client)
            return denial.map { .text($0, status: 403) }
        }
        let server = try HTTPServer(
            listening: socket.descriptor, access: access, openPaths: AccessRules.openPaths,
            passwordPaths: Routes.registryPaths, screening: screening(running), authorize: authorize,
            accounts: { [hasTLS, api = running.server] request in
                api.account(
                    path: request.path, certificate: request.certificate,
                    authorization: request.headers["authorization"])
                    ?? (hasTLS ? nil : .root)
            },
            handler: { [hasTLS, api = running.server] request in
                if Routes.registryPaths.contains(request.path) {
                    return await routes.pull(request) { repository in
                        api.pullAccess(
                            path: request.path, repository: repository, certificate: request.certificate,
                            authorization: request.headers["authorization"], from: request.address)
                    }
                }
                let authorization = request.headers["authorization"]
                let viewer = api.viewer(
                    ofPath: request.path, certificate: request.certificate, authorization: authorization,
                    from: request.address)
                if hasTLS || authorization != nil, AccessRules.role(forPath: request.path) != .noAccess {
                    if let refusal = await node.waitForRevocations() { return .text(refusal, status: 503) }
                    // The revocations may have arrived only now, and the viewer's credentials must still be valid.
                    if let denial = authorize(request, request.certificate, request.address) { return denial }
                }
                return await routes.respond(request, for: viewer)
            })
        let moved = takenPort.map { "; port \($0) is in use; set another one with --http" } ?? ""
        logger.notice("the dashboard and metrics are at \(node.httpURL ?? "\(address)")\(moved)")
        return server
    }
}
