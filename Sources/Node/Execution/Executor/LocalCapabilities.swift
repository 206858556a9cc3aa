package import Authorization
internal import Cluster
package import ClusterModel
package import Interfaces
internal import LLB
internal import OCI
package import Scheduler
internal import Solver
internal import Synchronization
package import Worker

/// This node's current capabilities, and the executor's check of a step against them.
package final class LocalCapabilities: NodeComponent {
    /// The time for which detected emulators, devices and memory are cached.
    private static let detectionInterval = Duration.seconds(3)
    private static let networkRetryInterval = Duration.seconds(10)

    /// The parts of the node's description that do not change while it runs.
    private let configured: NodeInfo
    private let devices: CDIDeviceCache
    private let steps: ContainerExecutor
    /// The `[scope]` tables that this node applies.
    package let scopes: LiveSetting<ScopePolicies>
    /// Gets a build's settings from the cluster if this node lacks them, and returns why it cannot use them.
    let fetchSettings: @Sendable (SettingsID?) async -> String?
    private let detected = Mutex<(capabilities: NodeCapabilities, memory: NodeMemory?, at: ContinuousClock.Instant)?>(
        nil)

    /// `configured` has the node's id, name, labels, platforms and the entitlements that it allows.
    package init(
        _ configured: NodeInfo, devices: CDIDeviceCache, steps: ContainerExecutor, scopes: LiveSetting<ScopePolicies>,
        fetchSettings: @escaping @Sendable (SettingsID?) async -> String?
    ) {
        self.fetchSettings = fetchSettings
        self.scopes = scopes
        self.configured = configured
        self.devices = devices
        self.steps = steps
    }

    /// Detects the platforms and devices of this machine.
    package static func detect(_ devices: CDIDeviceCache) -> NodeCapabilities {
        NodeCapabilities(emulators: Emulation.architectures).union(devices.devices.isEmpty ? [] : .devices)
            .union(ContainerExecutor.canControlEgress ? .egressControl : [])
            .union(ContainerExecutor.isRootless ? .rootless : [])
            .union(.amd64(level: NativePlatforms.amd64Level))
            .union(NativePlatforms.runs32BitPrograms ? [] : .no32BitPrograms)
    }

    /// The entitlements that this node's operator allows.
    package var entitlements: [Entitlement] { configured.capabilities.entitlements }

    /// Whether this node has the label of `--untrusted-nodes`.
    package var isReservedForUntrusted: Bool { scopes.current.reserves(nodeWith: configured.labels) }

    /// The description of this node, without its load.
    package var node: NodeInfo {
        var node = configured
        let current = detected.withLock { last in
            if let last, ContinuousClock.now - last.at < Self.detectionInterval { return last }
            let fresh = (capabilities: Self.detect(devices), memory: steps.readMemory(), at: ContinuousClock.now)
            last = fresh
            return fresh
        }
        node.capabilities.formUnion(current.capabilities)
        node.capabilities.remove(.untrusted)
        if isReservedForUntrusted { node.capabilities.insert(.untrusted) }
        node.memory = current.memory
        node.networkProblem = steps.networkProblem
        if node.networkProblem != nil { node.capabilities.insert(.noStepNetwork) }
        return node
    }

    /// Detects emulators and devices again if the constraints depend on them: they may have been installed just now.
    package func refresh(for constraints: PlacementConstraints) {
        let isForeign = constraints.platform.map { $0.architecture != Platform.host.architecture } ?? false
        if isForeign || !constraints.devices.isEmpty { detected.withLock { $0 = nil } }
    }

    /// Probes a broken step network until it works again; ends when the task is cancelled.
    package func run() async {
        while (try? await Task.sleep(for: Self.networkRetryInterval)) != nil {
            if steps.networkProblem != nil { await steps.probeNetwork(maxAge: Self.networkRetryInterval / 2) }
        }
    }

    /// Whether this node may run the vertex.
    ///
    /// Gossip can be out of date, and only this node's policy grants entitlements.
    ///
    /// `awaitsProbe` waits for the first probe of the step network, which is only useful if another node could run the
    /// step.
    func admits(_ execution: StepRequest, awaitsProbe: Bool) async -> Bool {
        var constraints = execution.constraints
        // Memory is only an estimate, which must not keep a step from running.
        constraints.excludedNodes = []
        constraints.memoryBytes = 0
        // A CPU's level never changes, so the coordinator's check of it is enough.
        constraints.platform?.variant = nil
        if case .exec(let exec) = execution.operation.op {
            constraints.entitlements = exec.requiredEntitlements.filter(execution.build.entitlements.contains)
        }
        if constraints.needsNetwork, awaitsProbe { await steps.probeNetwork(maxAge: nil) }
        refresh(for: constraints)
        return constraints.isSatisfied(by: node)
    }

    /// Returns why this node's own tables keep a program of the scope from running here; nil if they do not.
    package func denial(ofProgramIn build: BuildIdentity, using options: OptionCheck = OptionCheck()) -> String? {
        let scope: CacheScope = build.scope
        let limits = ScopeLimits(of: scope, in: scopes[build.settings])
        var required = PlacementConstraints()
        required.labels = limits.constraints
        required.allowsZeroSlots = true
        guard required.isSatisfied(by: configured) else {
            return
                "scope \(scope) is confined to nodes with \(limits.constraints.map(\.flag).joined(separator: " and ")), and "
                + "\(configured.name) is not one of them"
        }
        return options.denial(in: scope, limits)
    }

    /// Whether a step that needed a network failed while this node had none, so that the failure may not be its own.
    func lostNetwork(
        during execution: StepRequest, since start: ContinuousClock.Instant, _ error: any Error
    ) async -> Bool {
        guard execution.constraints.needsNetwork else { return false }
        if case OperationError.noNetwork = error { return true }
        guard case OperationError.exit = error else { return false }
        await steps.probeNetwork(maxAge: .zero)
        return steps.networkFailedAt.map { $0 > start } ?? false
    }
}
