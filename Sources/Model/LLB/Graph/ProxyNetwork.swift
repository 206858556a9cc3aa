/// How a step uses the recording proxy.
///
/// The coordinator writes it into the op, so that it is part of the cache key and reaches every node.
package enum ProxyNetwork: Hashable, Sendable {
    case off
    /// The build has no source policy.
    case recorded
    /// The build's source policies judge each request; `rules` identifies those that the coordinator knows.
    case judged(rules: String)
}

extension Pb_ExecOp {
    package var proxyNetwork: ProxyNetwork {
        get {
            peerbuildProxy.isEmpty ? .off : peerbuildProxy == "recorded" ? .recorded : .judged(rules: peerbuildProxy)
        }
        set {
            switch newValue {
            case .off: peerbuildProxy = ""
            case .recorded: peerbuildProxy = "recorded"
            case .judged(let rules): peerbuildProxy = rules
            }
        }
    }
}
