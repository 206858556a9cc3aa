internal import Authorization
internal import ClusterModel
internal import Execution
internal import OCI
internal import Scheduler
internal import Worker

extension NodeConfiguration {
    /// The capabilities that follow from the settings alone.
    var configuredCapabilities: NodeCapabilities {
        NodeCapabilities(entitlements: Array(worker.entitlements))
            .union(process.signCertificate == nil ? [] : .login)
            .union(isolatesSteps ? [] : .noStepIsolation).union(isUntrustedNode ? .untrusted : [])
            .union(worker.networkMode == .none ? [.noStepNetwork, .stepNetworkDisabled] : [])
    }

    /// Whether steps have a network and processes of their own.
    var isolatesSteps: Bool {
        worker.networkMode != .host && !(worker.sharesPIDNamespace && ContainerExecutor.isRootless)
    }

    /// Whether the node has the label of `--untrusted-nodes`.
    var isUntrustedNode: Bool { scopes.reserves(nodeWith: worker.labels) }

    /// Returns the capabilities of a node with this configuration, including those that it detects.
    func capabilities(of id: PeerID, steps: ContainerExecutor, following service: SettingsService) -> LocalCapabilities
    {
        var nativeFirst = worker.platforms
        if let native = nativeFirst.firstIndex(of: .host) { nativeFirst.swapAt(0, native) }
        var node = NodeInfo(peer: id, platforms: nativeFirst, slots: worker.slots)
        node.name = name
        node.labels = worker.labels
        node.capabilities = configuredCapabilities
        return LocalCapabilities(node, devices: CDIDeviceCache(devices), steps: steps, scopes: service.live.scopes) {
            await service.fetch($0)
        }
    }
}
