package import ClusterModel
package import HTTP

/// The network of steps that use the default mode; the values match buildkitd's `networkMode`.
package enum StepNetworkMode: String, Sendable, CaseIterable {
    /// An isolated network; if the host cannot provide one, the node runs only steps that ask for none.
    case automatic = "auto"
    /// An isolated network; the node fails to start if the host cannot provide one.
    case bridge
    /// The node's network; steps can reach everything that the node can, including all nodes.
    case host
    /// Loopback only.
    case none
}

/// The network configuration of steps.
package struct StepNetworkSettings: Sendable {
    package var mode = StepNetworkMode.automatic
    /// The subnet for steps; nil selects one that the host does not route.
    package var range: IPv4Subnet?
    /// The IP addresses that steps can reach only for DNS.
    package var blockedAddresses: [String] = []
    /// Whether every step uses the recording proxy, even if its build did not ask for it.
    package var requiresProxy = false
    /// Creates the CA of one step's recording proxy.
    package var makeProxyAuthority: (@Sendable () throws -> ProxyAuthority)?
    /// Returns the timeouts and egress restrictions of the connections that the node opens for the steps of a build.
    package var httpLimits: @Sendable (BuildIdentity?) -> HTTPLimits = { _ in HTTPLimits() }
    /// Changes to the `/etc/resolv.conf` of steps.
    package var dns = DNSSettings()
    /// Receives messages for the operator, such as why steps have no network or which host settings were changed.
    package var notice: @Sendable (String) -> Void = { _ in }

    /// The smallest usable subnet: steps, the uplink and DNS forwarders need addresses, and reuse should be infrequent.
    package static let rangePrefixLengthMax = 24
}
