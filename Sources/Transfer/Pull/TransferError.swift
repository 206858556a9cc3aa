package import OCI

/// A failure to pull or serve a layer.
package enum TransferError: Error, Hashable, CustomStringConvertible {
    case malformedMessage(String)
    /// A message that is not valid at this point of the protocol.
    case unexpectedMessage(String)
    case manifestMismatch(expected: Digest, actual: Digest)
    case manifest(ManifestError)
    case chunkMismatch(path: String, expected: Digest)
    case endedEarly
    /// The peer exceeded the idle timeout or fell below the minimum rate.
    case stalled(TransferLimits)
    /// The puller sent no request and read no data for this long.
    case idle(Duration)
    /// The holder is busy with other pullers, and the puller prefers another holder.
    case busy
    /// The holder cannot serve the request, for this reason.
    case refused(String)

    package var description: String {
        switch self {
        case .malformedMessage(let reason): "the peer sent a malformed transfer message: \(reason)"
        case .unexpectedMessage(let what): "the peer unexpectedly sent \(what)"
        case .manifestMismatch(let expected, let actual):
            "the peer sent layer manifest \(actual) instead of \(expected)"
        case .manifest(let error): "the peer sent an invalid layer manifest: \(error)"
        case .chunkMismatch(let path, let expected):
            "the data that the peer sent for \(path) does not match chunk \(expected)"
        case .endedEarly: "the peer ended the transfer early; another holder or a retry may succeed"
        case .stalled(let limits):
            "the peer sent nothing for \(limits.idleTimeout), or less than \(limits.rateMin) bytes per second for "
                + "\(limits.rateInterval); another holder or a retry may succeed"
        case .idle(let limit): "the peer was idle for \(limit): it sent no request and read no data"
        case .busy: "the peer is busy with other transfers; another holder or a retry may succeed"
        case .refused(let reason): "the peer cannot serve it: \(reason)"
        }
    }

    /// Whether the peer misbehaved, so that it is tried last from now on.
    package var isProtocolViolation: Bool {
        switch self {
        case .endedEarly, .stalled, .idle, .busy, .refused: false
        case .malformedMessage, .unexpectedMessage, .manifestMismatch, .manifest, .chunkMismatch: true
        }
    }
}
