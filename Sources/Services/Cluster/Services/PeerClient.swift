/// Typed calls of the unary peer services; each is in an extension beside its handler.
package struct PeerClient: Sendable {
    /// The default timeout of a unary call.
    package static let defaultTimeout = Duration.seconds(5)
    /// The timeout of an offer, which is only advice and not worth a long wait.
    package static let offerTimeout = Duration.seconds(1)
    /// The timeout of a content digest, which may read the manifests of a large snapshot.
    package static let contentTimeout = Duration.seconds(120)

    /// The silence after which a build continues without a peer that it does not need; see `whileResponsive`.
    package static let silenceTimeout = Duration.milliseconds(500)
    /// The same for a command that asks all nodes; it leaves time for further rounds of calls within 3 s.
    package static let commandSilenceTimeout = Duration.milliseconds(1_500)

    package let dialer: any PeerDialer

    package init(dialer: any PeerDialer) {
        self.dialer = dialer
    }
}
