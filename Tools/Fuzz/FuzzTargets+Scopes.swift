internal import Authorization
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Foundation
internal import ImageCatalog
internal import Interfaces
internal import OCI
internal import ReplicatedState
internal import SavedImages
internal import Solver
internal import SwiftProtobuf

/// The decoders of cache scopes, identities and revocations, and of the peer messages that carry them.
extension FuzzTargets {
    static func scopes() throws -> [FuzzTarget] {
        var build = BuildIdentity(id: BuildID("b"))
        (build.scope, build.client) = (CacheScope("shop/main") ?? .root, "ci")
        build.secretSharingScopes = [build.scope]
        build.egress = [EgressRules(allow: ["a.test"], deny: ["10.0.0.0/8"])]
        (build.expiry, build.stepTimeout) = (CacheExpiry(ttl: 1 << 40, started: 1 << 60), .seconds(9))
        return try scopedMessages(of: build) + revocations(of: build) + scopeTexts() + [savedImage(in: build.scope)]
    }

    private static func savedImage(in scope: CacheScope) throws -> FuzzTarget {
        let root = Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([1]), size: 1 << 40)
        let image = SavedImage(
            scope: scope, repository: "app", tag: "1", root: root, blobs: [root], build: "b", isSecret: true,
            created: 1, expires: 9)
        return .crashOnly("saved image", corpus: [try PeerMessage.savedImage(image).serializedBytes()]) {
            let entry = try PeerMessage.savedImageEntry(Peerbuild_Peer_V1_SavedImage(serializedBytes: $0))
            var table = SavedImageTable()
            table.merge([entry, table.entry(saving: entry.image, by: entry.writer, atMilliseconds: 0)])
            _ = try table.evictions(toSave: [image], quota: entry.image.bytes, ScopePolicies(), at: 1)
            table.remove(table.expired(at: 9))
        }
    }

    private static func scopedMessages(of build: BuildIdentity) throws -> [FuzzTarget] {
        let digest = Digest.of([1])
        var capture = ProxyCapture()
        capture.materials = ["http://a.test/": digest]
        capture.incomplete = [.init(method: "PUT", uri: "http://a.test/", reason: "method_not_materializable")]
        let images: [ShareMessage] = [
            .proofs(.with { $0.digests = [Data(digest.bytes), Data(digest.bytes)] }),
            .resolve(.with { ($0.reference, $0.scope) = ("a/b:1", "shop") }),
        ]
        let key = CacheKey(Digest.of([1]))
        let lookahead = KeyLookahead([
            .init(identity: [1], inputs: [.step(0, output: 0), .key(key, output: 1)], isLookedUp: true)
        ])
        return [
            .crashOnly("build identity", corpus: [try PeerMessage.identity(build).serializedBytes()]) {
                let decoded = try PeerMessage.identity(Peerbuild_Peer_V1_BuildIdentity(serializedBytes: $0))
                _ = decoded.expiry?.hasExpired(runEndedAt: 1)
            },
            .crashOnly("lookahead", corpus: try PeerMessage.lookahead(lookahead).map { try $0.serializedBytes() }) {
                let step = try Peerbuild_Peer_V1_LookaheadStep(serializedBytes: $0)
                try PeerMessage.lookahead([step, step]).follow(from: key) { $0 }
            },
            .crashOnly("proxy capture", corpus: [try PeerMessage.capture(capture).serializedBytes()]) {
                _ = try PeerMessage.capture(Peerbuild_Peer_V1_ProxyCapture(serializedBytes: $0))
            },
            .crashOnly("image message and blob proofs", corpus: try images.map { try $0.proto.serializedBytes() }) {
                guard case .proofs(let proofs) = try ShareMessage(decoding: $0) else { return }
                _ = try proofs.digests.map { try PeerMessage.digest($0) }
            },
        ]
    }

    private static func revocations(of build: BuildIdentity) throws -> [FuzzTarget] {
        var lineage = Lineage([.init(key: CacheKey(Digest.of([1])), id: 1 << 60)])
        lineage.markOrigin(build, at: 1 << 60, after: 0)
        let rule = ResultRevocation(ResultSelection(), generation: .max)
        let identity = RevokedIdentity(name: "guest:*", generation: 9, isRevoked: true)
        let invalidation = Invalidation(
            key: CacheKey(Digest.of([1])), generation: 9, reason: .replaced(by: PeerID(rawValue: 1)), scope: build.scope
        )
        var replica = Replica<Invalidation>()
        replica.merge([invalidation])
        let (maps, items): ([String: any ReplicaContents], _) = (["a": replica], [MapItem(map: "a", entry: [1])])
        let requests: [MapMessage] = [
            .broadcast(items), .repair(items), .compare(["a": 0]), .list(map: "a", buckets: [1]),
            .fetch(map: "a", [replica.checksum]),
        ]
        let sets = [[PeerID(rawValue: 1)]]
        let messages = requests + requests.compactMap { $0.reply(from: maps, isCurrent: true, witnessSets: sets) }
        return [
            .crashOnly("revocation rule", corpus: [rule.encoded]) { [lineage] in
                _ = try ResultRevocation(decoding: $0).covers(lineage)
            },
            .crashOnly("lineage markers", corpus: [lineage.encoded]) { _ = rule.covers(try Lineage(decoding: $0)) },
            .crashOnly("revoked identities", corpus: [identity.encoded]) {
                var table = EntryTable<RevokedIdentity>()
                table.merge([try RevokedIdentity(decoding: $0)])
                _ = table.entry(for: "guest:*", isRevoked: !table.revokes("guest:1"), at: 1)
            },
            .codec(
                "invalidation", corpus: [invalidation.encoded], decode: Invalidation.init(decoding:),
                encode: \.encoded),
            .codec(
                "replicated map message", corpus: messages.map(\.encoded), decode: MapMessage.init(decoding:),
                encode: \.encoded),
        ]
    }

    private static func scopeTexts() -> [FuzzTarget] {
        func text(_ name: String, _ sample: String, _ isValid: @escaping (String) -> Bool) -> FuzzTarget {
            .crashOnly(name, corpus: [Array(sample.utf8)]) {
                guard isValid(String(decoding: $0, as: UTF8.self)) else { throw Refused() }
            }
        }
        return [
            text("cache scope", "shop/main/pr-7") { CacheScope($0) != nil },
            text("scope pattern", "shop/*/pr-*") { ScopePattern($0) != nil },
            text("scope rule", "shop/main:OU=shop*") { ScopeRule($0) != nil },
            text("pull token", "9\nshop/main\napp team/app\nci") { AccessToken(claims: Array($0.utf8)) != nil },
            text("certificate URI", "peerbuild:client?role=build&scope=shop/main") {
                let certificate = ClientCertificate(
                    fields: [.uri: [$0]], expiry: 9, isFromClusterCA: true, hasServerKey: false)
                return RoleMapping().identity(of: certificate).role != .noAccess
            },
        ]
    }
}
