package import ClusterModel

/// Why a node cannot start or do what it was asked.
package enum NodeError: Error, CustomStringConvertible {
    case rootInUse(String)
    case root(String, String)
    case publicBind(PeerAddress)
    case nothingToAdvertise(PeerAddress)
    case unknownMember(String)

    package var description: String {
        switch self {
        case .rootInUse(let root):
            "another node\(RootMetadata(root: root).lastName.map { ", \($0)," } ?? "") uses the root directory \(root); "
                + "stop it, or give this one its own --root"
        case .root(let root, let why): "the root directory \(root) cannot be used: \(why)"
        case .publicBind(let address):
            "without --cluster-key-file a node binds to loopback only, and \(address) is not; "
                + "make a key with `peerbuild keygen`, or bind to 127.0.0.1"
        case .nothingToAdvertise(let address):
            "\(address) stands for all addresses, and this machine has none that peers could reach; "
                + "give one with --advertise, or bind to one with --bind"
        case .unknownMember(let name): "no member is called \"\(name)\"; `peerbuild status` lists them"
        }
    }
}
