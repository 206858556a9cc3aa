internal import Authorization
internal import CacheMap
internal import ClusterModel
internal import DNS
internal import Gossip
internal import HTTP
internal import HTTPServing
internal import OCI
internal import Signatures
internal import Sodium
internal import Transfer
internal import Wire
internal import Worker

/// The list of all decoders that read untrusted data from a client, a peer, a registry or a disk.
///
/// Add new decoders here.
enum FuzzTargets {
    static func targets(seed: UInt64) throws -> [FuzzTarget] {
        let keys = (0..<40).map { CacheKey(Digest.of([UInt8($0)])) }
        let nodes = try builds() + bucket() + links() + members(seed: seed) + cacheMap(keys) + transfers()
        return try nodes + egress() + logins() + scopes() + pulls() + clients()
    }

    /// The decoders of the registry below `/v2/`.
    private static func pulls() -> [FuzzTarget] {
        let digest = Digest.of([1])
        let paths = ["/v2/a/b/manifests/1", "/v2/a/blobs/\(digest)", "/v2/a/referrers/\(digest)", "/v2/a/tags/list"]
        let manifest = #"{"subject":{"digest":"\#(digest)"},"config":{"mediaType":"a"},"annotations":{"b":"c"}}"#
        return [
            .crashOnly("registry path", corpus: paths.map { Array($0.utf8) }) {
                _ = try DistributionRequest(path: String(decoding: $0, as: UTF8.self), query: ["n": "1"])
            },
            .crashOnly("byte range", corpus: ["bytes=1-5", "bytes=-3", "bytes=2-"].map { Array($0.utf8) }) {
                _ = try ByteRange.parse(String(decoding: $0, as: UTF8.self), size: 9)
            },
            .crashOnly("referrer", corpus: [Array(manifest.utf8)]) {
                let blob = Descriptor(mediaType: MediaType.ociManifest, digest: digest, size: 1)
                guard Referrer(blob, content: $0) != nil else { throw Refused() }
            },
        ]
    }

    private static func links() throws -> [FuzzTarget] {
        var wire = try WireDecoding()
        let link = wire
        return [
            .crashOnly("datagram seal", corpus: wire.datagrams) { bytes in
                guard wire.openDatagram(bytes) else { throw Refused() }
            },
            .crashOnly("handshake hello", corpus: wire.hellos) { try link.hello($0) },
            .crashOnly("handshake proof", corpus: wire.proofs) { bytes in
                guard link.isProof(bytes) else { throw Refused() }
            },
            .crashOnly("link frames", corpus: wire.records) { try link.frames($0) },
            .crashOnly("multicast DNS", corpus: linkMessages) { _ = try DNSMessage(decoding: $0) },
        ]
    }

    /// The decoders of what steps send to the node, and of the egress lists that peers send.
    private static func egress() -> [FuzzTarget] {
        let query: [UInt8] = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 97, 2, 98, 99, 0, 0, 1, 0, 1]
        // A CNAME record with a compressed name, and an A record.
        let records: [UInt8] = [
            0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 2, 0xc0, 14, 0xc0, 14, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 1,
        ]
        var response = query + records
        (response[2], response[7]) = (0x81, 2)
        let heads = ["a.test:443", "[fd00::1]:80"].map { Array("CONNECT \($0) HTTP/1.1\r\nHost: a\r\n\r\n".utf8) }
        return [
            .crashOnly("CONNECT request of a step", corpus: heads) { bytes in
                let authority = ProxyServer.target(ofConnect: bytes).authority
                guard HTTPAddress("https://\(authority)/")?.canonical != nil else { throw Refused() }
            },
            .crashOnly("DNS query of a step", corpus: [query]) { bytes in
                guard DNSQuery(bytes) != nil else { throw Refused() }
            },
            .crashOnly("DNS response to a step", corpus: [response]) { bytes in
                guard DNSQuery(query)?.answer(in: bytes) != nil else { throw Refused() }
            },
            .crashOnly("host pattern", corpus: ["*.a.test", "10.0.0.0/8", "fd00::/8"].map { Array($0.utf8) }) {
                guard HostPattern(String(decoding: $0, as: UTF8.self)) != nil else { throw Refused() }
            },
        ]
    }

    private static func members(seed: UInt64) throws -> [FuzzTarget] {
        let gossip = GossipDecoding.samples(seed: seed, steps: 400)
        let ring = ClusterKeyRing(primary: try .generate(), others: [try .generate(), try .generate()]).encoded()
        return [
            .reencoder("gossip datagram", corpus: gossip.datagrams, GossipDecoding.reencoded(datagram:)),
            .reencoder("gossip state", corpus: gossip.states, GossipDecoding.reencoded(state:)),
            .codec("key ring", corpus: [ring], decode: { try ClusterKeyRing(decoding: $0) }, encode: { $0.encoded() }),
            try ringMerge(),
        ]
    }

    private static func cacheMap(_ keys: [CacheKey]) -> [FuzzTarget] {
        [
            .codec(
                "digest messages", corpus: digestMessages(keys), decode: { try DigestMessage(decoding: $0) },
                encode: { $0.encoded() }),
            .codec(
                "digest page", corpus: digestPages(keys), decode: { try DigestPage(decoding: $0) },
                encode: { $0.encoded() }),
            .codec(
                "map delta", corpus: mapDeltas(keys), decode: { try MapDelta(decoding: $0) },
                encode: { Array(DigestMessage.delta($0).encoded().dropFirst(DigestMessage.tagBytes)) }),
            peerDigests(keys),
            .codec(
                "saved position", corpus: [savedPosition(keys)], decode: { try SavedPosition(decoding: $0) },
                encode: { $0.encoded() }),
            .codec(
                "have request", corpus: [HaveQuery(number: 7, keys: keys).encoded()],
                decode: { try HaveQuery(decoding: $0) }, encode: { $0.encoded() }),
            .codec(
                "have answer", corpus: haveAnswers, decode: { try HaveResponse(decoding: $0) }, encode: { $0.encoded() }
            ),
        ]
    }

    private static func transfers() throws -> [FuzzTarget] {
        [
            .codec(
                "layer manifest", corpus: manifests, decode: { try LayerManifest(decoding: $0) },
                encode: { $0.encoded() }),
            .codec(
                "transfer message", corpus: transferMessages, decode: { try TransferMessage(decoding: $0) },
                encode: { $0.encoded() }),
            try packs(), try outlineMerge(), archives(),
        ]
    }

    private static func logins() -> [FuzzTarget] {
        let header = Array(#"{"alg":"RS256","kid":"1"}"#.utf8)
        let payload = """
            {"iss":"i","aud":["a"],"exp":9,"nbf":1,"repository":"a/b","event_name":"pull_request","run_id":"1",\
            "ref":"refs/pull/7/merge","base_ref":"a/b","project_path":"a/b","pipeline_id":1,"ref_type":"branch",\
            "pipeline_source":"merge_request_event","user_id":"1","realm":{"roles":["a",1]},"sub":"system:serviceaccount:a:b"}
            """
        let owners = [TokenProvider.github: "repository", .gitlab: "project_path", .kubernetes: "sub"]
        return [
            .crashOnly("signed token", corpus: [Array("eyJhbGciOiJSUzI1NiJ9.e30.AQAB".utf8)]) {
                guard let token = JSONWebSignature(String(decoding: $0, as: UTF8.self)) else { throw Refused() }
                _ = token.isSigned(by: #"{"kty":"RSA","n":"AQAB","e":"AQAB"}"#)
            },
            .crashOnly("token claims", corpus: [Array(payload.utf8)]) {
                let token = try TokenClaims(header: header, payload: $0)
                try token.check(audience: "a", at: 5)
                for (provider, claim) in owners {
                    var rule = LoginRule()
                    (rule.provider, rule.issuer.url, rule.scope) = (provider, "i", "a/{ref}")
                    rule.claims[claim] = token.values[claim]
                    _ = try? rule.identity(for: token.values)
                }
            },
        ]
    }

    struct Refused: Error {}
}
