package import Solver

extension PeerMessage {
    /// Encodes a step's duration estimate.
    package static func estimate(_ estimate: DurationEstimate) -> Peerbuild_Peer_V1_DurationEstimate {
        var message = Peerbuild_Peer_V1_DurationEstimate()
        message.seconds = estimate.seconds
        message.chainSeconds = estimate.chainSeconds
        message.buildSeconds = estimate.buildSeconds
        message.small = estimate.isSmall
        return message
    }

    /// Decodes an estimate and clamps its values to the valid range.
    package static func estimate(_ message: Peerbuild_Peer_V1_DurationEstimate) -> DurationEstimate {
        DurationEstimate(
            seconds: message.seconds, chainSeconds: message.chainSeconds,
            buildSeconds: message.buildSeconds, isSmall: message.small)
    }
}
