internal import OCI

/// Where steps keep their state and how they are confined.
package struct ContainerExecutorConfiguration: Sendable {
    /// The node's root directory; `cache-mounts` and `run` below it belong to the step executor.
    package var root: String
    /// The OCI runtime; nil searches `PATH` for crun, then runc.
    package var runtimePath: String?
    /// Control group under which steps without a parent of their own run; named after the root, so that several
    /// nodes on one machine do not share it.
    package var cgroupParent: String
    /// Keeps programs with set-uid bits or file capabilities from gaining privileges.
    ///
    /// Off by default, as in BuildKit and Docker: `USER app` followed by `RUN sudo ...` must build (moby/buildkit#745).
    /// A step that starts as root has Docker's whole capability set anyway.
    package var forbidsNewPrivileges: Bool
    /// Runs steps in the PID namespace of a rootless node, like BuildKit's `--oci-worker-no-process-sandbox`.
    package var sharesPIDNamespace = false
    package var network: StepNetworkSettings
    package var devices: CDISettings
    /// Limits of memory, processes and time.
    package var limits = StepLimits()
    /// Receives a warning for the node's log when a limit cannot be set.
    package var warn: @Sendable (String) -> Void = { _ in }

    package init(
        root: String, runtimePath: String? = nil, cgroupParent: String? = nil, forbidsNewPrivileges: Bool = false,
        network: StepNetworkSettings = StepNetworkSettings(), devices: CDISettings = CDISettings()
    ) {
        self.root = root
        self.runtimePath = runtimePath
        let name = Digest.of(Array(root.utf8)).hex.prefix(12)
        self.cgroupParent = cgroupParent ?? DelegatedCgroup.steps ?? "/peerbuild-\(name)"
        self.forbidsNewPrivileges = forbidsNewPrivileges
        self.network = network
        self.devices = devices
    }
}
