package import Admission
package import ClusterModel
internal import OCI

/// The state directory and isolation settings of a `ContainerExecutor`.
package struct ContainerExecutorConfiguration: Sendable {
    /// The node's root directory; the executor owns `cache-mounts` and `run` below it.
    package var root: String
    /// The OCI runtime; nil searches `PATH` for crun, then runc.
    package var runtimePath: String?
    /// The default parent cgroup of steps; it is named after the root directory, so nodes on one host do not share it.
    package var cgroupParent: String
    /// Keeps programs with set-uid bits or file capabilities from gaining privileges.
    ///
    /// Off by default, as in BuildKit and Docker: `USER app` followed by `RUN sudo ...` must build (moby/buildkit#745).
    /// A step that starts as root has Docker's whole capability set anyway.
    package var forbidsNewPrivileges = false
    /// Runs steps in the PID namespace of a rootless node, like BuildKit's `--oci-worker-no-process-sandbox`.
    package var sharesPIDNamespace = false
    package var network = StepNetworkSettings()
    package var devices = CDISettings()
    /// Limits of memory, processes and time.
    package var limits = StepLimits()
    /// Returns whom the CPU, memory and processes of a scope's containers are charged to.
    package var account: @Sendable (CacheScope) -> Account = { _ in .root }
    /// Receives a warning for the node's log when a limit cannot be set.
    package var warn: @Sendable (String) -> Void = { _ in }

    package init(root: String) {
        self.root = root
        cgroupParent = DelegatedCgroup.steps ?? "/peerbuild-\(Digest.of(Array(root.utf8)).hex.prefix(12))"
    }

    /// The parent cgroup of all steps, its child for the untrusted ones, and whether the host uses cgroup v2.
    package var cgroup: (path: String, untrusted: String, isUnified: Bool) {
        (cgroupParent, cgroupParent + "/untrusted", Cgroup.isUnified)
    }
}
