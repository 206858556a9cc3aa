package import Solver

extension PeerMessage {
    /// The times that a home expects of a step.
    package static func outlook(_ outlook: DurationEstimate) -> Peerbuild_Peer_V1_DurationEstimate {
        var message = Peerbuild_Peer_V1_DurationEstimate()
        message.seconds = outlook.seconds
        message.chainSeconds = outlook.chainSeconds
        message.buildSeconds = outlook.buildSeconds
        message.small = outlook.isSmall
        return message
    }

    /// Takes times that no step has as the nearest ones in range.
    package static func outlook(_ message: Peerbuild_Peer_V1_DurationEstimate) -> DurationEstimate {
        DurationEstimate(
            seconds: message.seconds, chainSeconds: message.chainSeconds,
            buildSeconds: message.buildSeconds, isSmall: message.small)
    }
}
