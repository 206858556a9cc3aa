import Cluster
import ClusterModel
import Foundation
import OCI
import SwiftProtobuf
import Testing

@testable import ClusterCache
@testable import Daemon

@Suite struct SharePlanTests {
    private static let nodes = (1...5).map { PeerID(rawValue: $0) }

    private static func plan(
        _ blob: Digest, _ own: PeerID, among nodes: [PeerID] = nodes, skipsOwners: Bool = false
    ) -> SharePlan {
        SharePlan(for: blob, own: own, peers: nodes.filter { $0 != own }, skipsOwners: skipsOwners)
    }

    /// The nodes that are asked for the blob after the registry.
    private static func lastResorts(of plan: SharePlan) -> [PeerID] {
        plan.steps.drop { $0 != .registry }.compactMap { step -> PeerID? in
            guard case .holder(let peer) = step else { return nil }
            return peer
        }
    }

    @Test(arguments: UInt8(0)..<32) func `all nodes agree on one owner, and only it goes to the registry first`(
        _ seed: UInt8
    ) {
        let blob = Digest.of([seed])
        let owner = RendezvousHash.owner(of: blob, among: Self.nodes)
        for node in Self.nodes {
            let plan = Self.plan(blob, node)
            let others = Self.nodes.filter { $0 != node }
            if node == owner {
                #expect(plan.steps.count == 2 * others.count + 1 && plan.steps[others.count] == .registry)
                #expect(plan == Self.plan(blob, node, skipsOwners: true))
            } else {
                #expect(plan.steps.first == owner.map(SharePlan.Step.owner))
                #expect(plan.steps.contains(.registry))
            }
            // Every peer is tried in the end.
            #expect(Set(Self.lastResorts(of: plan)) == Set(others))
        }
    }

    @Test(arguments: UInt8(0)..<32) func `a node that is asked to pull never asks an owner, so no two nodes deadlock`(
        _ seed: UInt8
    ) {
        let blob = Digest.of([seed])
        for node in Self.nodes {
            let plan = Self.plan(blob, node, skipsOwners: true)
            #expect(plan.steps.allSatisfy { if case .owner = $0 { false } else { true } })
        }
    }

    @Test(arguments: UInt8(0)..<32) func `a node that sent corrupt data is never an owner and is tried last`(
        _ seed: UInt8
    ) {
        let blob = Digest.of([seed])
        for node in Self.nodes {
            let others = Self.nodes.filter { $0 != node }
            for liar in others {
                let plan = SharePlan(for: blob, own: node, peers: others, distrusted: [liar], skipsOwners: false)
                let without = Self.plan(blob, node, among: Self.nodes.filter { $0 != liar })
                #expect(Array(plan.steps.dropLast()) == without.steps)
                let last = Self.lastResorts(of: plan)
                #expect(last.last == liar && Set(last) == Set(others))
            }
        }
    }

    @Test func `when the owner dies, the new owner is every node's former second choice`() {
        for seed in UInt8(0)..<32 {
            let blob = Digest.of([seed])
            guard let owner = RendezvousHash.owner(of: blob, among: Self.nodes) else {
                Issue.record("no owner")
                return
            }
            let left = Self.nodes.filter { $0 != owner }
            let heir = RendezvousHash.owner(of: blob, among: left)
            for node in left where node != heir {
                #expect(Self.plan(blob, node).steps.dropFirst().first == heir.map(SharePlan.Step.owner))
                #expect(Self.plan(blob, node, among: left).steps.first == heir.map(SharePlan.Step.owner))
            }
        }
        #expect(SharePlan(for: Digest.of([1]), own: Self.nodes[0], peers: [], skipsOwners: false).steps == [.registry])
    }

    private static let blob = Descriptor(mediaType: "application/x", digest: Digest.of([1]), size: 1 << 40)
    private static let messages: [ShareMessage] = [
        .fetch(.with { ($0.blob, $0.repository) = (Peerbuild_Peer_V1_Blob(blob), "registry.example:5000/team/image") }),
        .refused("no"), .credentialsHost("registry.example"), .anonymous(true),
        .credentials(.with { $0.secret = "s3cr3t\n" }), .waiting(true), .data(Data()), .data(Data([1, 2, 3])),
        .end(true), .stored(true), .tokenRequest(.with { $0.scopes = ["a:b:c", "d:e:f"] }), .noToken(true),
        .token(.with { $0.text = "jwt" }), .resolve(.with { $0.reference = "a/b:1" }),
        .resolution(.with { $0.ageSeconds = 9 }),
    ]

    @Test func `an image sharing message survives a round trip, and is refused when truncated`() throws {
        #expect(try Peerbuild_Peer_V1_Blob(Self.blob).descriptor() == Self.blob)
        for message in Self.messages {
            let bytes: [UInt8] = try message.proto.serializedBytes()
            #expect(try ShareMessage(decoding: bytes) == message)
            for count in 0..<bytes.count {
                #expect(throws: (any Error).self) { try ShareMessage(decoding: Array(bytes[..<count])) }
            }
        }
    }

    @Test func `an image sharing message with a negative size or a control character is refused`() throws {
        let blob = Descriptor(mediaType: "t", digest: Digest.of([2]), size: -1)
        #expect(throws: PeerCallError.self) { try Peerbuild_Peer_V1_Blob(blob).descriptor() }
        let bytes: [UInt8] = try ShareMessage.credentialsHost("a\nb").proto.serializedBytes()
        #expect(throws: PeerCallError.self) { try ShareMessage(decoding: bytes) }
    }
}
