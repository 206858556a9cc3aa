/// The reason why a change of a key ring was refused.
package enum KeyRingError: Error, Hashable, Sendable, CustomStringConvertible {
    /// The ring has the maximum number of keys.
    case full(keysMax: Int)
    /// No key has this fingerprint prefix.
    case unknown(String)
    case ambiguous(String)
    /// The primary key cannot be removed.
    case seals(KeyFingerprint)
    /// The key was retired here or elsewhere, which is permanent.
    case retired(KeyFingerprint)
    /// The node runs without a key file.
    case noKey
    /// The key file has only removed keys, and no longer has the key that is primary.
    case onlyRetiredKeys
    /// A ring from disk or from a peer is malformed.
    case malformed(String)

    package var description: String {
        switch self {
        case .full(let keysMax):
            "the ring holds \(keysMax) keys, which is the maximum; remove one first with `peerbuild keys remove`"
        case .unknown(let name): "no key is called \"\(name)\"; see `peerbuild keys list`"
        case .ambiguous(let name): "several keys begin with \"\(name)\"; give more digits, see `peerbuild keys list`"
        case .seals(let key): "the cluster encrypts with key \(key); choose another first with `peerbuild keys use`"
        case .retired(let key): "key \(key) is retired and cannot encrypt again; make a new one with `peerbuild keygen`"
        case .noKey: "this node runs without a cluster key; start it with --cluster-key-file, see `peerbuild keygen`"
        case .onlyRetiredKeys:
            "the key file had the cluster's key, but now has only retired ones; put the current key back, "
                + "or give all nodes a new one from `peerbuild keygen`"
        case .malformed(let what): "not a key ring: \(what)"
        }
    }
}
