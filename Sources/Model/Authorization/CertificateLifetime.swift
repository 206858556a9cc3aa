/// The time in which a certificate is valid, and the decisions that follow from it.
package struct CertificateLifetime: Sendable, Hashable, Codable {
    /// Certificates are backdated, so that a node whose clock is behind accepts them.
    package static let clockSkewSeconds: Int = 300
    private static let warningSecondsMax: Int = 30 * 86_400

    /// In Unix seconds.
    package let start: Int
    package let end: Int

    package init(start: Int, end: Int) {
        self.start = start
        self.end = end
    }

    private var seconds: Int { max(0, end - start - Self.clockSkewSeconds) }

    /// The Unix time from which a node renews it: after a third of its life, so that signers may be down for long.
    package var renewalTime: Int { end - seconds + seconds / 3 }

    /// Whether `status` warns of it: in the last quarter of its life, since cert-manager renews at the last third.
    package func isExpiring(at now: Int) -> Bool { end - now < min(Self.warningSecondsMax, seconds / 4) }
}
