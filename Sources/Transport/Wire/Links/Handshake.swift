internal import ClusterKeys
internal import ClusterModel
internal import Sodium

/// The start of a link: a TLS handshake that proves the cluster key, and then each side's proof of its identity.
///
/// The dialer sends its `IdentityProof` with its last handshake message, and the listener answers with its own. The
/// proofs have a fixed length, and each is bound to this connection and to its sender's role.
package struct Handshake {
    enum Failure: Error, Equatable, CustomStringConvertible {
        /// The peer has another cluster key or name, or is not a PeerBuild node.
        case wrongKey
        /// The dialer's first bytes are those of protocol 2, which has no TLS.
        case protocol2
        /// The peer has the key but did not prove its identity.
        case unauthenticated

        var description: String {
            switch self {
            case .wrongKey: "it does not have this cluster's key"
            case .protocol2: "it speaks peer protocol 2"
            case .unauthenticated: "it did not prove its identity"
            }
        }
    }

    package enum Role: UInt8 {
        case dialer = 1
        case listener = 2
        /// A dialer that only asks who listens. Its connection must not replace the link that the two nodes use.
        case prober = 3
    }

    private enum State {
        case negotiating
        case awaitingProof([UInt8])
        case answeredProbe
    }

    let session: TLSSession
    private let role: Role
    private let identity: NodeIdentity
    private let bootID: UInt64
    private let protocolNumber: UInt8
    private var state: State = .negotiating
    /// Whether the other side has sent anything.
    private(set) var hasReceived: Bool = false

    init(role: Role, configuration: PeerLinkConfiguration) throws {
        self.role = role
        identity = configuration.identity
        bootID = configuration.bootID
        protocolNumber = configuration.protocolNumber
        session = try TLSSession(isDialer: role != .listener, configuration: configuration)
        guard role != .listener else { return }
        var nothing = UnsafeRawBufferPointer(start: nil, count: 0)
        _ = try session.advance(&nothing)
    }

    /// Consumes all of `input`, or its front if that completes the handshake; `session` has the reply.
    mutating func receive(_ input: inout UnsafeRawBufferPointer) throws -> IdentityProof? {
        if !hasReceived, input.starts(with: "PBL".utf8) { throw Failure.protocol2 }
        hasReceived = true
        if case .negotiating = state {
            guard try session.advance(&input) else { return nil }
            if role != .listener { try sendProof() }
            state = .awaitingProof([])
        }
        guard case .awaitingProof(var bytes) = state else { throw Failure.unauthenticated }
        var more = [UInt8](repeating: 0, count: IdentityProof.byteCount - bytes.count)
        guard let progress = try? more.withUnsafeMutableBytes({ try session.open(&input, into: $0) }) else {
            throw Failure.unauthenticated
        }
        bytes += more.prefix(progress.written)
        state = .awaitingProof(bytes)
        guard bytes.count == IdentityProof.byteCount else { return nil }
        return try accept(bytes)
    }

    private mutating func accept(_ bytes: [UInt8]) throws -> IdentityProof? {
        guard let peer = IdentityProof(verifying: bytes, exportedValue: try session.exportedValue()),
            (peer.role == .listener) != (role == .listener), session.key != nil
        else { throw Failure.unauthenticated }
        if role == .listener { try sendProof() }
        guard peer.role != .prober else {
            state = .answeredProbe
            return nil
        }
        return peer
    }

    private func sendProof() throws {
        let proof = IdentityProof(
            protocolNumber: protocolNumber, role: role, publicKey: identity.publicKey, bootID: bootID)
        try session.write(proof.signed(by: identity, exportedValue: try session.exportedValue()))
    }
}
