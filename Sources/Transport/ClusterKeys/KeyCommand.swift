/// An operator's command to change the cluster keys.
///
/// Its effect on the ring is replicated and merges (see `KeyRing`). Conflicting commands on two sides of a partition
/// converge: the newer `use` wins, and a removal overrides any use unless it would leave no key.
package enum KeyCommand<Key: RingKey>: Sendable {
    /// Adds a key for decryption.
    case install(Key)
    /// Makes a key the primary key, which encrypts.
    case use(KeyFingerprint)
    /// Removes a key; it admits the former members for a grace period.
    case remove(KeyFingerprint)
    /// Installs `fresh` everywhere, then makes it the primary key everywhere, then removes the other keys.
    case rotate(fresh: Key)
}

/// A step of a command.
///
/// The next step begins when all live members have applied this one.
package enum KeyStep: String, Sendable {
    case install, use, remove
}

/// The reason why a command failed or did not reach all members.
package enum KeyCommandError: Error, Hashable, Sendable, CustomStringConvertible {
    case ring(KeyRingError)
    /// Another command is in progress at this node.
    case busy
    case notPropagated(KeyStep, members: [String])
    /// A command at another node made a key primary that this rotation was to replace.
    case overruled(by: KeyFingerprint)
    /// The ring could not be persisted.
    case notPersisted

    package var description: String {
        switch self {
        case .ring(let error): "\(error)"
        case .busy: "this node is already changing the keys; wait until it has finished, see `peerbuild keys list`"
        case .notPropagated(let step, let members):
            "\(step.rawValue): these members do not show the new key set yet: \(members.joined(separator: ", ")). "
                + "Nothing is lost: they get it when they answer again. Check them with `peerbuild status`, "
                + "then repeat the command"
        case .overruled(let key):
            "another command chose key \(key) for encryption during this rotation; nothing was removed. "
                + "See `peerbuild keys list`, then repeat the command"
        case .notPersisted:
            "the key ring could not be written to the node's root directory; nothing was changed, see the node's log"
        }
    }
}
