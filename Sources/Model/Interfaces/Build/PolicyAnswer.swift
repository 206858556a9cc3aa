package import LLB

/// What a client's policy says about a source.
package enum PolicyAnswer: Sendable {
    case allow
    /// The name of any action but allow and convert, and the policy's reasons.
    case deny(action: String, messages: [String])
    /// The source is replaced, and the policy asked about the new one.
    case convert(Pb_SourceOp)
    /// The policy has to know more of the source before it decides.
    case ask(SourceQuery)
}
