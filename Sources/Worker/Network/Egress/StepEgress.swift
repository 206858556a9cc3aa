internal import Admission
internal import ClusterModel
internal import Files
internal import Glibc
internal import HTTP
internal import Interfaces
internal import Isolation
internal import LLB

/// The recording proxy or the egress lists of one step.
///
/// The step runs in a `ConfinedNetwork`. The node connects for it from the network that the step would otherwise
/// have had, so the router's rules still apply.
final class StepEgress {
    private enum Kind {
        case proxy(RecordingProxy)
        case filter(FilteredNetwork)
    }

    private let kind: Kind
    private let log: OperationContext.Log
    private var certificate: String?
    private var trust: ProxyTrust?

    /// Starts to serve a step; nil if it is unrestricted or has no network.
    ///
    /// - Throws: `OperationError.needsRoot` if the node cannot keep the step from its loopback, as its scope requires.
    init?(
        _ request: ContainerExecutor.Request, upstream: NetworkPool.Connection, resolver: ResolvConf,
        executor: ContainerExecutor
    ) throws {
        let (settings, context, mode) = (executor.configuration.network, request.context, request.op.proxyNetwork)
        let limits = settings.httpLimits(context.build)
        let isOnHost = settings.mode == .host && request.op.network == .unset
        guard limits.allowsLoopback || !(isOnHost || executor.configuration.sharesPIDNamespace) else {
            throw OperationError.needsRoot(
                "scope \(context.scope) needs an isolated step, and steps on this node share its network or processes; "
                    + "use a node without --network-mode host and --no-process-sandbox")
        }
        // A probe of the runtime belongs to no build.
        let isProxied = mode != .off || (settings.requiresProxy && context.build != nil)
        guard isProxied || !limits.egressLists.isEmpty else { return nil }
        var environment = HTTPEnvironment.process
        switch upstream {
        case .none: return nil
        case .host, .confined: break
        case .own(let network, _):
            let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue)
            environment.openDirectSocket = { family in (try? network.run { socket(family, type, 0) }) ?? -1 }
        }
        let directory = executor.runDirectory.runtimeState
        log = context.log
        guard isProxied else {
            kind = .filter(
                try FilteredNetwork(
                    limits: limits, environment: environment, resolver: resolver,
                    directory: directory
                ) { context.log(2, Array("peerbuild: \($0)\n".utf8)) })
            return
        }
        guard let authority = try settings.makeProxyAuthority?() else {
            throw OperationError.unsupported("this node has no CA for the recording proxy")
        }
        let judge: RecordingProxy.Judge = { url in
            try await context.session?.judgeProxyRequest(url) ?? .deny(reason: "the build's policy is out of reach")
        }
        let isJudged = mode != .off && mode != .recorded
        let shares = executor.proxyBuffers.shares(of: executor.configuration.account(context.scope))
        certificate = authority.certificate
        kind = .proxy(
            try RecordingProxy(
                limits: limits, environment: environment, authority: authority,
                directory: directory, shares: shares, judge: isJudged ? judge : nil))
    }

    var namespace: NetworkNamespace {
        switch kind {
        case .proxy(let proxy): proxy.namespace
        case .filter(let filter): filter.namespace
        }
    }

    /// Returns the step's `/etc/resolv.conf`; behind the proxy, nothing answers at its address.
    func resolvConf(replacing resolver: ResolvConf) -> ResolvConf {
        guard certificate == nil else { return ResolvConf("nameserver 127.0.0.1\n") }
        var settings = DNSSettings()
        settings.nameServers = [FilteredNetwork.ownAddress]
        return resolver.overridden(by: settings)
    }

    /// Returns the variables of a process of the step.
    func variables(_ own: [String]) -> [String] { certificate == nil ? own : ProxyTrust.variables(replacing: own) }

    /// Gives the step the proxy's CA, and returns the mounts for it; `bundle` is the step's OCI bundle.
    func addTrust(to root: RootedTree, bundle: String) throws -> [OCIRuntimeSpec.Mount] {
        guard let certificate else { return [] }
        trust = try ProxyTrust(certificate, root: root)
        let files = [
            (ProxyTrust.certificatePath, certificate), (ProxyTrust.aptConfigurationPath, ProxyTrust.aptConfiguration),
        ]
        return try files.map { path, text in
            let source = bundle + path.dropFirst("/dev".count)
            unlink(source)
            try RunDirectory.write(Array(text.utf8), to: source, mode: 0o644)
            return OCIRuntimeSpec.Mount(destination: path, type: "bind", source: source, options: ["rbind", "ro"])
        }
    }

    /// Ends the step's connections, logs its requests and removes the CA; returns what the proxy recorded.
    func finish() throws -> ProxyCapture? {
        switch kind {
        case .filter(let filter):
            filter.stop()
            return nil
        case .proxy(let proxy):
            let requests = proxy.stop()
            if case let text = requests.text, !text.isEmpty { log(2, Array(text.utf8)) }
            try trust.take()?.remove()
            return requests.capture
        }
    }
}

extension ContainerExecutor {
    /// Whether this node has the programs that the recording proxy and egress lists need.
    package static var canControlEgress: Bool { ["ip", "nft"].allSatisfy { NetworkTool.find($0) != nil } }

    /// Whether all steps on this node, and all builds that it coordinates, use the recording proxy.
    package var requiresProxy: Bool { configuration.network.requiresProxy }
}
