internal import ControlAPI
internal import ClusterModel
internal import Foundation
internal import HTTPServing
internal import Dashboard
internal import Logging
internal import Daemon

/// A node's HTTP port.
///
/// It is bound before the node starts, because the node tells its steps and peers the number.
struct HTTPPort {
    static let defaultHost = "127.0.0.1"
    static let defaultPort: UInt16 = 7980

    private let socket: ListeningSocket
    private let address: PeerAddress
    private let access: HTTPServer.Access
    /// Whether the default port was taken.
    private let hasMoved: Bool
    private let sharedURL: String?

    /// Nil for `--http off`.
    init?(_ configuration: NodeConfiguration) throws {
        var wanted = PeerAddress(host: Self.defaultHost, port: Self.defaultPort)
        switch configuration.http {
        case .off: return nil
        case .usual: break
        case .at(let host, let port): wanted = PeerAddress(host: host, port: UInt16(clamping: port))
        }
        let listening = APIAddress.tcp(host: wanted.host, port: wanted.port)
        try APIAddress.checkExposure(
            [listening], hasTLS: configuration.authenticatesClients, allowsPlaintext: configuration.isInsecure)
        access = listening.isLocal ? .loopback : try configuration.tls.map(Self.access) ?? .everybody
        socket = try Self.open(wanted, mayMove: configuration.http == .usual)
        guard case .tcp(let host, let port) = socket.address else { preconditionFailure("\(socket.address) is no TCP") }
        address = PeerAddress(host: host, port: port)
        sharedURL = configuration.pageURL
        hasMoved = wanted.port != 0 && wanted.port != port
    }

    private static func open(_ wanted: PeerAddress, mayMove: Bool) throws -> ListeningSocket {
        do throws(APIServerError) { return try ListeningSocket.open(.tcp(host: wanted.host, port: wanted.port)) } catch
        {
            guard case .inUse = error else { throw NodeConfigurationError(faults: ["--http: \(error)"]) }
            if mayMove { return try open(PeerAddress(host: wanted.host, port: 0), mayMove: false) }
            throw NodeConfigurationError(faults: [
                "--http: \(wanted) is in use by another process; stop that one, choose another port, or give --http off"
            ])
        }
    }

    private static func access(_ files: TLSFiles) throws -> HTTPServer.Access {
        guard let authority = files.authority else { return .everybody }
        func text(_ path: String, _ option: String) throws -> String {
            guard let data = FileManager.default.contents(atPath: path) else {
                throw NodeConfigurationError(faults: ["\(option): \"\(path)\" can't be read"])
            }
            return String(decoding: data, as: UTF8.self)
        }
        return .certified(
            authority: try text(authority, "--tlscacert"), certificate: try text(files.certificate, "--tlscert"),
            key: try text(files.key, "--tlskey"))
    }

    /// Tells a node that is about to start of this port.
    func enter(in parameters: inout NodeParameters) {
        parameters.httpAddress = address
        if case .certified = access { parameters.httpHasTLS = true }
    }

    /// Begins to answer requests.
    func serve(_ running: RunningNode, logger: Logger) throws -> HTTPServer {
        let node = running.node
        if let page = sharedURL ?? node.pageURL { node.live.servesPage(at: page, isShared: sharedURL != nil) }
        if let path = ProcessInfo.processInfo.environment["PEERBUILD_PAGE_RECORDING"] {
            node.live.play(try StreamRecording(path: path))
        }
        let routes = Routes(node: node, records: running.server.records) { running.server.certificateExpiry }
        let server = try HTTPServer(listening: socket.descriptor, access: access, openPaths: Routes.openPaths) {
            await routes.answer($0)
        }
        let moved = hasMoved ? "; port \(Self.defaultPort) is taken, and --http chooses another" : ""
        logger.notice("page and metrics are at \(node.pageURL ?? "\(address)")\(moved)")
        return server
    }
}

/// The value of `--http`.
enum HTTPSetting: Sendable, Hashable {
    /// The default port of loopback, or a free one if that is taken.
    case usual
    case off
    case at(host: String, port: Int)
}
