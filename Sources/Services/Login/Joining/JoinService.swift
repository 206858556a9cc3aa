package import Authorization
package import Cluster
package import ClusterModel
internal import Foundation
internal import GoFormats
internal import Gossip
package import HTTPServing
internal import Sodium
internal import SwiftProtobuf

extension PeerService {
    /// Redeems a machine's token at a node that has the CA's key.
    static let join: PeerService = PeerService("join")
}

/// Gives a machine with a valid token the cluster's keys and a certificate, or forwards its request to a signer.
package struct JoinService: NodeComponent {
    private typealias Response = Peerbuild_Peer_V1_LoginResponse

    private let logins: LoginService
    private let tokens: JoinTokens
    private let removal: NodeRemoval
    private let issuer: (any NodeCertificateIssuer)?
    private let certificateTTL: LiveSetting<Duration>
    private let describeCluster: @Sendable () throws -> JoinResponse.Cluster

    /// `issuer` is nil at a node without the CA's key.
    package init(
        _ logins: LoginService, tokens: JoinTokens, removal: NodeRemoval, issuer: (any NodeCertificateIssuer)?,
        certificateTTL: LiveSetting<Duration>, describeCluster: @escaping @Sendable () throws -> JoinResponse.Cluster
    ) {
        self.logins = logins
        self.tokens = tokens
        self.removal = removal
        self.issuer = issuer
        self.certificateTTL = certificateTTL
        self.describeCluster = describeCluster
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .join) { (request: JoinRequest, _) in await serve(request, isForwarded: true) }
    }

    /// Responds to a request for `AccessRules.joinPath`.
    package func respond(_ http: HTTPServerRequest) async -> HTTPServerResponse {
        if let refusal = logins.limitRate(of: http, kind: "machines") { return refusal }
        let response: Response = await serve(JoinRequest(http), isForwarded: false)
        return .text(response.text, status: Int(response.status))
    }

    /// Decides a request and records the outcome, unless a signer does both.
    private func serve(_ request: JoinRequest, isForwarded: Bool) async -> Response {
        var identity: ClientIdentity = .anonymous
        let details: [String: String] = ["target": "token:" + (JoinToken.isID(request.tokenID) ? request.tokenID : "")]
        do throws(LoginError) {
            let token: JoinTokenRecord = try await tokens.authenticate(request)
            let node: PeerID = PeerID(rawValue: NodeIdentity.id(ofPublicKey: Array(request.identity)))
            identity = ClientIdentity(name: "node:\(node)", role: .noAccess)
            let isOwn: Bool = token.signer.map { $0 == logins.dialer.selfID } ?? true
            guard token.kind != .signer || (isOwn && !isForwarded) else {
                throw .denied("a token for a signer is never forwarded; join at one of the token's own addresses")
            }
            guard let issuer, isOwn else {
                guard !isForwarded else { throw .unavailable("this node does not redeem the token") }
                return try await forward(request, to: token.signer)
            }
            let text: String = try await admit(node, request, token, issuer)
            logins.audit("succeeded", AccessRules.joinPath, identity, from: request.remote, details)
            return .with {
                $0.status = 200
                $0.text = text
            }
        } catch {
            let (status, text): (Int, String) = logins.refuse(
                error, AccessRules.joinPath, identity, from: request.remote, details)
            return .with {
                $0.status = UInt32(status)
                $0.text = text
            }
        }
    }

    private func forward(_ request: JoinRequest, to signer: PeerID?) async throws(LoginError) -> Response {
        let peer: PeerID? = signer ?? logins.dialer.signers.randomElement()?.id
        if let peer,
            let response: Response = try? await logins.dialer.call(
                .join, at: peer, request, timeout: LoginService.forwardTimeout)
        {
            return response
        }
        let name: String = signer.map { "node \(logins.dialer.name(of: $0)), which redeems this token," } ?? "a signer"
        throw .unavailable("\(name) cannot be reached; start it, or create another token")
    }

    /// Returns the `JoinResponse`.
    private func admit(
        _ node: PeerID, _ request: JoinRequest, _ token: JoinTokenRecord, _ issuer: any NodeCertificateIssuer
    ) async throws(LoginError) -> String {
        guard !removal.isRemoved(node) else {
            throw .denied("this node was removed from the cluster; to use its machine again, empty its root directory")
        }
        if token.kind == .signer, let label = logins.policies.untrustedNodes?.flag, request.labels.contains(label) {
            throw .denied(
                "a node with the label \(label) runs untrusted builds, so it must not have the CA's key; use a token without --signer"
            )
        }
        // A machine that chose its own names could pose as any other.
        let address: PeerAddress? = PeerAddress(peerName: request.remote)
        let source: [String] = [address?.host].compactMap(\.self).filter { !token.hosts.contains($0) }
        let certificate: String = try issuer.issue(
            to: node, hosts: token.hosts + source, publicKey: Array(request.publicKey),
            seconds: Int(certificateTTL.current.components.seconds))
        let authorityKey: String? = token.kind == .signer ? try issuer.exportKey() : nil
        let json: Data
        do {
            json = try JSONEncoder().encode(
                JoinResponse(cluster: try describeCluster(), certificate: certificate, authorityKey: authorityKey))
        } catch { throw .unavailable("\(error)") }
        // Last, so that a removal since the response was made has revoked the token.
        try await tokens.redeem(token, by: Array(request.identity), at: logins.dialer.selfID)
        return String(decoding: json, as: UTF8.self)
    }
}
