package import Authorization
package import Cluster
package import ClusterModel
internal import GoFormats
internal import Gossip
package import Logging
internal import Sodium
internal import SwiftProtobuf
internal import Tasks
internal import TextFiles

extension PeerService {
    /// Renews the caller's certificate at a node that has the CA's key.
    static let renewCertificate: PeerService = PeerService("renewCertificate")
}

/// Renews the certificate of a node that has joined with a token, and at a signer also those of its peers.
///
/// The link proves the caller's identity without a certificate, so a renewal also works after the expiry.
package struct CertificateRenewal: NodeComponent {
    private typealias Message = Peerbuild_Peer_V1_NodeCertificate

    /// The longest wait before the clock is read again, or a failed renewal is repeated.
    private static let checkSecondsMax: Int = 60
    private static let signersTriedMax: Int = 3

    private let path: String?
    private let lifetime: @Sendable () -> CertificateLifetime?
    private let issuer: (any NodeCertificateIssuer)?
    private let ttl: LiveSetting<Duration>
    private let dialer: any PeerDialer
    private let logger: Logger

    /// `path` is nil for a certificate that the user supplies, and `lifetime` reads that file.
    package init(
        of path: String?, lifetime: @escaping @Sendable () -> CertificateLifetime?,
        issuer: (any NodeCertificateIssuer)?,
        ttl: LiveSetting<Duration>, dialer: any PeerDialer, logger: Logger
    ) {
        self.path = path
        self.lifetime = lifetime
        self.issuer = issuer
        self.ttl = ttl
        self.dialer = dialer
        self.logger = logger
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .renewCertificate) { (request: Message, caller: PeerID) in renew(request, of: caller) }
    }

    private func renew(_ previous: Message, of node: PeerID) -> Message {
        var response: Message = Message()
        do throws(LoginError) {
            guard let issuer else { throw .unavailable("it has no key of the CA") }
            response.pem = try issuer.renew(previous.pem, of: node, seconds: Int(ttl.current.components.seconds))
        } catch {
            response.refusal = "node \(dialer.name(of: dialer.selfID)): \(error)"
        }
        return response
    }

    package func run() async {
        guard let path else { return }
        var (retrySeconds, reported): (Int, String?) = (1, nil)
        while !Task.isCancelled {
            var seconds: Int = (lifetime()?.renewalTime ?? .max) - Int(UnixTime.seconds)
            if seconds <= 0 {
                let failure: String? = await renewOwn(at: path)
                // A node that has just started has found no peer yet.
                if let failure, retrySeconds > 4, exchange(&reported, with: failure) != failure {
                    logger.warning("cannot renew the node's certificate; retrying: \(failure)")
                }
                if failure == nil { reported = nil }
                retrySeconds = failure == nil ? 1 : min(2 * retrySeconds, Self.checkSecondsMax)
                seconds = retrySeconds
            }
            try? await Task.sleep(for: .seconds(min(seconds, Self.checkSecondsMax)))
        }
    }

    /// Returns the reason for a failure.
    private func renewOwn(at path: String) async -> String? {
        do {
            let previous: Message = try .with { $0.pem = try TextFile.read(path, hasFreeText: true) }
            var response: Message = issuer == nil ? Message() : renew(previous, of: dialer.selfID)
            for signer in dialer.signers.shuffled().prefix(Self.signersTriedMax) where response.pem.isEmpty {
                response = (try? await dialer.call(.renewCertificate, at: signer.id, previous)) ?? response
            }
            guard !response.pem.isEmpty else {
                return response.refusal.isEmpty
                    ? "no signer answers; start a node that has the CA's key" : response.refusal
            }
            try SecretFile.write(Array(response.pem.utf8), to: path)
            logger.notice("renewed the node's certificate")
            return nil
        } catch {
            return "\(error)"
        }
    }
}
