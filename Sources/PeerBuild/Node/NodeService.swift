internal import Admission
internal import ControlAPI
internal import Daemon
internal import Dashboard
internal import Foundation
internal import GarbageCollection
internal import HTTPServing
internal import Interfaces
internal import Logging
internal import Rootless
internal import Sockets
internal import Worker

extension NodeCommand {
    /// The time that calls and connections get to finish during shutdown.
    private static let shutdownGracePeriod = Duration.seconds(3)
    /// A file that only the container image has.
    private static let imageEntrypoint = "/usr/bin/peerbuild-entrypoint"

    /// Runs a node until a signal or `peerbuild leave` stops it.
    static func serve(
        _ loaded: LoadedConfiguration, from sources: ConfigurationSources, inherited: InheritedSockets
    ) async throws {
        let logger = LogSetup.logger(level: loaded.configuration.log.level, format: loaded.configuration.log.format)
        for file in loaded.files { logger.info("reading settings from \(file)") }
        for warning in loaded.warnings { logger.warning("\(warning)") }
        var configuration = try loaded.configuration.prepared()
        configuration.process.changedFiles = { sources.changed }
        let (api, disk) = (configuration.api, configuration.disk)
        UserDirectories.current?.createSocketDirectory(for: api.addresses)
        do {
            try APIAddress.checkExposure(
                api.addresses, hasTLS: api.authenticatesClients,
                allowsPlaintext: api.isInsecure)
            let certificates = api.tls.map { CertificateWatcher($0) }
            let port = try HTTPPort(configuration)
            configuration.process.httpAddress = port?.address
            configuration.process.httpHasTLS = port?.hasTLS ?? false

            configuration.process.isInContainer = FileManager.default.fileExists(atPath: imageEntrypoint)
            let service = try await RunningNode.start(configuration, inherited: inherited, logger: logger)
            setSocketOwners(api, except: inherited.addresses, logger)
            let web: HTTPServer?
            do { web = try port?.serve(service, logger: logger) } catch {
                await service.stop(grace: .zero)
                throw error
            }
            if !disk.collects, disk.minimumFree != nil || disk.policies != nil {
                logger.warning(
                    "gc is off, so --cache-min-free and gcpolicy tables have no effect; only the hard limit is enforced"
                )
            }
            SystemdNotification.ready.send(logger: logger)
            let https = configuration.process.httpHasTLS ? web : nil
            let reloading = Task { await certificates?.run(api: service.server, https: https, logger: logger) }
            defer { reloading.cancel() }
            await service.waitForShutdown(
                logger: logger, notification: .stopping(after: configuration.cluster.drainTimeout))
            await service.stop(grace: shutdownGracePeriod)
            await web?.stop()
        } catch {
            throw CommandError("\(error)")
        }
    }

    /// Applies `grpc.uid` and `grpc.gid`.
    ///
    /// On failure, the socket keeps the node's user and group.
    private static func setSocketOwners(_ api: NodeConfiguration.API, except: [APIAddress], _ logger: Logger) {
        guard api.socketUID != nil || api.socketGID != nil else { return }
        for case .unix(let path) in api.addresses.filter({ !except.contains($0) })
        where lchown(path, api.socketUID ?? .max, api.socketGID ?? .max) != 0 {
            let reason = String(cString: strerror(errno))
            logger.warning("cannot change the owner of \(path) to grpc.uid and grpc.gid: \(reason)")
        }
    }
}

/// A node with its client API, in this process.
final class RunningNode: Sendable {
    let node: Node
    let server: APIServer
    /// Decides who may use the ports on loopback without credentials; nil with `--insecure`, where everybody may.
    let gate: LoopbackGate?
    private let tracing: Tracing?
    private let work: Task<Void, any Error>
    private let serving: Task<Void, any Error>

    private init(node: Node, server: APIServer, gate: LoopbackGate?, tracing: Tracing?) {
        self.gate = gate
        self.tracing = tracing
        self.node = node
        self.server = server
        work = Task { try await node.run() }
        serving = Task { try await server.run() }
    }

    static func start(
        _ configuration: NodeConfiguration, inherited: InheritedSockets = InheritedSockets(), logger: Logger
    ) async throws -> RunningNode {
        DescriptorLimit.raise()
        var configuration = configuration
        let tracing = Tracing.ofNode(configuration.name, logger: logger)
        configuration.process.spans = tracing?.spans
        configuration.process.makeProxyAuthority = { try ProxyAuthority.generate() }
        let live: LiveSettings = LiveSettings(configuration)
        let builds = BuildRegistry(scopes: live.scopes)
        configuration.process.runningBuilds = builds
        configuration.process.accountKey = try AccountKey.load(for: configuration, logger: logger)
        let node = try await Node(configuration, live: live, logger: logger)
        let socketPaths: [String] = configuration.api.addresses.compactMap { address in
            if case .unix(let path) = address { path } else { nil }
        }
        let gate: LoopbackGate? =
            configuration.api.isInsecure ? nil : LoopbackGate(socketPaths: socketPaths) { node.hasHostNetworkSteps }
        let screening: @Sendable (Int32) -> String? = { connection in
            gate?.refusal(of: connection).map {
                "permission denied: \($0); use the node's Unix socket, or start the node with mutual TLS or --insecure"
            }
        }
        do {
            let server = try APIServer(
                addresses: configuration.api.addresses, inherited: inherited, tls: configuration.api.tls,
                screening: screening,
                roles: live.roles, backend: node.builds,
                history: node.history, cluster: node, builds: builds, running: node.history,
                live: node.dashboard.cluster,
                images: node.images, administration: node.administration, gate: node.admissionGate,
                telemetry: APITelemetry(node: configuration.name, meters: node.meters, spans: node.spans),
                isJoining: { node.isJoining }, logger: logger)
            node.announce(listening: server.addresses)
            let running = RunningNode(node: node, server: server, gate: gate, tracing: tracing)
            let shown = server.addresses.map(\.description).joined(separator: ", ")
            logger.notice("node \(configuration.name) serves clients at \(shown) and peers at \(node.peerAddress)")
            return running
        } catch {
            await node.stop(leaving: false)
            throw error
        }
    }

    /// Waits until a drain after SIGTERM or SIGINT has finished, a second signal arrives, or the node has left the
    /// cluster.
    ///
    /// It stops neither the node nor its client API. `notification` is sent to the service manager when the drain
    /// starts.
    func waitForShutdown(logger: Logger, notification: SystemdNotification) async {
        let (stopEvents, requestStop) = AsyncStream.makeStream(of: Void.self)
        let (drainEvents, startDrain) = AsyncStream.makeStream(of: Void.self)
        let signals = Interrupts(counting: { ($0 == 1 ? startDrain : requestStop).yield() })
        // No task group: it would wait for children that end only with `stop`, or cancel the running calls with them.
        let drain = Task { [node] in
            for await _ in drainEvents {
                notification.send(logger: logger)
                await node.drainBeforeStop()
                requestStop.yield()
            }
        }
        Task { [work] in
            _ = await work.result
            requestStop.yield()
        }
        Task { [serving] in
            if case .failure(let error) = await serving.result { logger.error("the client API failed: \(error)") }
            requestStop.yield()
        }
        for await _ in stopEvents { break }
        signals.ignore()
        drain.cancel()
    }

    /// Leaves the cluster and stops the node.
    ///
    /// Running calls may finish within the grace period.
    func stop(grace: Duration) async {
        server.stop(grace: grace)
        await node.stop(leaving: true)
        work.cancel()
        _ = await work.result
        _ = await serving.result
        await tracing?.stop()
    }
}
