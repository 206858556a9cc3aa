internal import Authorization
package import Cluster
internal import ClusterKeys
package import ClusterModel
internal import GoFormats
package import Interfaces
internal import Sodium
internal import SwiftProtobuf
internal import Tasks

/// The join tokens of the cluster, for `peerbuild token`.
package final class JoinTokens: NodeComponent {
    private static let ttlMax: Int64 = 3_650 * 86_400
    /// The time for which an expired token is still listed, and refused with that reason.
    private static let retentionSeconds: Int64 = 86_400
    private static let expiryInterval: Duration = .seconds(3_600)
    /// With the forwarding of a request, it is shorter than `LoginService.forwardTimeout`.
    private static let catchUpTimeout: Duration = .seconds(6)

    private let map: ReplicatedMap<JoinTokenRecord>
    private let keys: KeyShell
    private let authorityPath: String?

    /// `authorityPath` is the file with the certificates of the CAs.
    package init(maps: ReplicatedMaps, keys: KeyShell, authorityPath: String?) throws {
        // A node that had lost a use or a revocation would admit a machine.
        map = try maps.open(JoinTokenRecord.self, named: "join-tokens", isEssential: true)
        self.keys = keys
        self.authorityPath = authorityPath
    }

    package var stateUsage: [StateLimit: Int] { [.joinTokens: map.table.entries.count] }

    package func run() async {
        repeat {
            let oldest: Int64 = UnixTime.seconds - Self.retentionSeconds
            map.remove(map.table.entries.filter { $0.expiry < oldest })
        } while (try? await Task.sleep(for: Self.expiryInterval)) != nil
    }

    /// Creates a token that is redeemed at the `urls`, and unless it is reusable, only by `signer`.
    package func create(
        _ request: Peerbuild_V1_CreateJoinTokenRequest, creator: String, signer: PeerID, urls: [String]
    ) async throws -> Peerbuild_V1_CreateJoinTokenResponse {
        guard (1...Self.ttlMax).contains(request.ttlSeconds) else { throw BuildError("--ttl must be from 1s to 3650d") }
        guard !request.signer || !request.reusable else {
            throw BuildError("a token for a signer is for one machine; remove --reusable or --signer")
        }
        guard request.hosts.count <= JoinTokenRecord.hostsMax else {
            throw BuildError("a token has at most \(JoinTokenRecord.hostsMax) names in --host; use a wildcard")
        }
        if let problem = request.hosts.lazy.compactMap(CertificateHost.problem).first {
            throw BuildError("--host: " + problem)
        }
        guard await keys.isChangeable else { throw KeyCommandError.ring(.noKey) }
        guard map.table.entries.count < StateLimit.joinTokens.capacity else {
            throw BuildError(
                "the cluster has \(StateLimit.joinTokens.capacity) tokens; at the limit, \(StateLimit.joinTokens.effect)"
            )
        }
        let token: JoinToken = JoinToken(urls: urls, authority: try LoginService.certificates(in: authorityPath))
        let record: JoinTokenRecord = JoinTokenRecord(
            id: token.id, kind: request.signer ? .signer : request.reusable ? .reusable : .singleUse,
            secretHash: hash(token.id, token.secret), keyMark: hash(token.id),
            expiry: UnixTime.seconds + request.ttlSeconds, hosts: request.hosts, creator: creator, signer: signer)
        try await map.publish([record])
        return try .with {
            $0.text = try token.text()
            $0.token = message(record)
        }
    }

    /// The one that expires last comes first.
    package func list() async throws -> [Peerbuild_V1_JoinToken] {
        try await catchUp()
        return map.table.entries.sorted { ($0.expiry, $0.key) > ($1.expiry, $1.key) }.map(message)
    }

    package func revoke(_ id: String) async throws -> Peerbuild_V1_JoinToken {
        try await catchUp()
        guard var record = map.table[id] else {
            throw BuildError("no token has that ID; `peerbuild token ls` shows the IDs")
        }
        record.isRevoked = true
        try await map.publish([record])
        return message(record)
    }

    /// Returns the record of a request that has the token's secret and its machine's signature.
    func authenticate(_ request: JoinRequest) async throws(LoginError) -> JoinTokenRecord {
        try await catchUp()
        let remedy: String = "create one with `peerbuild token create`"
        guard let record = map.table[request.tokenID] else {
            throw .denied("the token is not one of this cluster, or expired long ago; \(remedy)")
        }
        guard record.keyMark == hash(record.key) else {
            throw .denied(
                "the token \(record.key) is revoked, because a node was removed or all keys were replaced; \(remedy)")
        }
        guard KeyedHash.matches(record.secretHash, hash(record.key, Array(request.secret))) else {
            throw .denied("the secret of the token \(record.key) is wrong; copy the token again, or \(remedy)")
        }
        guard request.isSigned else {
            throw .denied("the request lacks the signature of its machine; use `peerbuild join`")
        }
        return record
    }

    /// Checks that a token admits a machine now, and durably records a single use.
    func redeem(_ token: JoinTokenRecord, by identity: [UInt8], at node: PeerID) async throws(LoginError) {
        do {
            let used: [JoinTokenRecord] = try await map.update { table in
                let record: JoinTokenRecord = table[token.key] ?? token
                return [try record.redeemed(by: identity, at: node, keyMark: hash(record.key), now: UnixTime.seconds)]
            }
            if token.kind != .reusable { try await map.publish(used) }
        } catch {
            throw error as? LoginError ?? .unavailable("the use of the token cannot be stored: \(error)")
        }
    }

    private func catchUp() async throws(LoginError) {
        guard await !map.catchUp(within: Self.catchUpTimeout) else { return }
        throw .unavailable("too few nodes answer to know the cluster's tokens; check `peerbuild status`, and try again")
    }

    /// The secret has 256 random bits and the ID a fixed length, so a plain hash of them and the key is enough.
    private func hash(_ id: String, _ secret: [UInt8] = []) -> [UInt8] {
        KeyedHash.hash(Array("join token ".utf8) + keys.ring.mapKey + Array(id.utf8) + secret)
    }

    private func message(_ record: JoinTokenRecord) -> Peerbuild_V1_JoinToken {
        .with {
            $0.id = record.key
            $0.kind = record.kind.name
            $0.state = record.state(keyMark: hash(record.key), at: UnixTime.seconds).rawValue
            $0.expires = record.expiry
            $0.hosts = record.hosts
            $0.creator = record.creator
        }
    }
}
