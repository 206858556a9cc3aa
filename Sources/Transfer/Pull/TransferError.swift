package import OCI

/// Why a layer or blob could not be pulled or served.
package enum TransferError: Error, Hashable, CustomStringConvertible {
    case malformedMessage(String)
    /// A message that does not belong where the exchange is.
    case unexpectedMessage(String)
    case manifestMismatch(expected: Digest, actual: Digest)
    case manifest(ManifestError)
    case chunkMismatch(path: String, expected: Digest)
    case blobMismatch(expected: Digest, actual: Digest)
    case endedEarly
    /// Nothing, or too little, came for as long as the limits allow.
    case stalled(TransferLimits)
    /// A puller that is served asked for nothing and took nothing for this long.
    case idle(Duration)
    /// The holder serves others first, and the puller would rather ask another one.
    case busy
    /// The holder says why it cannot serve.
    case refused(String)

    package var description: String {
        switch self {
        case .malformedMessage(let reason): "the peer sent a malformed transfer message: \(reason)"
        case .unexpectedMessage(let what): "the peer unexpectedly sent \(what)"
        case .manifestMismatch(let expected, let actual): "the peer sent layer manifest \(actual) instead of \(expected)"
        case .manifest(let error): "the peer sent an invalid layer manifest: \(error)"
        case .chunkMismatch(let path, let expected):
            "the data that the peer sent for \(path) does not match chunk \(expected)"
        case .blobMismatch(let expected, let actual): "the peer sent blob \(actual) instead of \(expected)"
        case .endedEarly: "the peer ended the transfer early; another holder or a retry may succeed"
        case .stalled(let limits):
            "the peer sent nothing for \(limits.idleTimeout), or less than \(limits.rateMin) bytes per second for "
                + "\(limits.rateInterval); another holder or a retry may succeed"
        case .idle(let limit): "the peer was idle for \(limit): it sent no request and read no data"
        case .busy: "the peer is busy with other transfers; another holder or a retry may succeed"
        case .refused(let reason): "the peer cannot serve it: \(reason)"
        }
    }

    /// Whether the peer has done what no working peer does: it is asked last from now on.
    package var isProtocolViolation: Bool {
        switch self {
        case .endedEarly, .stalled, .idle, .busy, .refused: false
        case .malformedMessage, .unexpectedMessage, .manifestMismatch, .manifest, .chunkMismatch, .blobMismatch: true
        }
    }
}
