import ClusterModel
import Gossip
import Testing
import Worker

@testable import Daemon

/// The label with which members announce their listening addresses.
struct ListenerLabelTests {
    private static let addresses = ["10.0.0.5", "192.168.1.5", "172.17.0.1", "fd00::5"]

    private static func metadata(_ advertised: String, labels: [String: String] = [:]) throws -> MemberMetadata {
        MemberMetadata(name: "n", address: try #require(PeerAddress(advertised)), labels: labels)
    }

    private static func label(
        _ peers: String, _ clients: [String] = [], advertised: String = "10.0.0.5:7946", addresses: [String] = addresses
    ) throws -> ListenerLabel {
        ListenerLabel(
            peers: try #require(PeerAddress(peers)), clients: clients.compactMap { PeerAddress($0) },
            advertised: [try #require(PeerAddress(advertised))], mark: "m", addresses: addresses)
    }

    @Test(
        arguments: [
            ("0.0.0.0:7946", [], "10.0.0.5:7946", "@m,192.168.1.5,172.17.0.1,fd00::5"),
            ("[::]:7946", [], "10.0.0.5:7946", "@m,192.168.1.5,172.17.0.1,fd00::5"),
            ("10.0.0.5:7946", [], "10.0.0.5:7946", nil),
            ("10.0.0.5:7946", ["127.0.0.1:1234", "localhost:1235"], "10.0.0.5:7946", nil),
            ("10.0.0.5:7946", ["0.0.0.0:1234"], "10.0.0.5:7946", "1234,@m,192.168.1.5,172.17.0.1,fd00::5"),
            ("10.0.0.5:7946", ["n.test:1234"], "10.0.0.5:7946", "1234,@m,192.168.1.5,172.17.0.1,fd00::5"),
            ("127.0.0.1:7946", ["10.0.0.5:1234", "[fd00::5]:99"], "127.0.0.1:7946", "99,1234,@m,10.0.0.5,fd00::5"),
            // Behind NAT, it listens on a different address and port.
            ("10.0.0.5:7946", [], "203.0.113.9:30946", "7946,@m,10.0.0.5"),
        ] as [(String, [String], String, String?)])
    func `a node announces reachable ports and addresses that it does not advertise`(
        peers: String, clients: [String], advertised: String, text: String?
    ) throws {
        var metadata = try Self.metadata(advertised, labels: ["disk": "nvme"])
        #expect(try Self.label(peers, clients, advertised: advertised).write(to: &metadata) == [])
        #expect(metadata.labels == ["disk": "nvme"].merging(text.map { [ListenerLabel.key: $0] } ?? [:]) { $1 })
    }

    @Test func `addresses that do not fit the gossip label are omitted, last ones first`() throws {
        let addresses = (10..<50).map { "10.9.0.\($0)" }
        var metadata = try Self.metadata("10.0.0.5:7946", labels: ["disk": "nvme"])
        let omitted = try Self.label("0.0.0.0:7946", ["0.0.0.0:1234"], addresses: addresses).write(to: &metadata)
        let announced = addresses.count - omitted.count
        #expect(announced > 10 && !omitted.isEmpty && omitted == Array(addresses.dropFirst(announced)))
        #expect(
            metadata.labels[ListenerLabel.key] == (["1234", "@m"] + addresses.prefix(announced)).joined(separator: ","))
        #expect(metadata.isAcceptable)
    }

    @Test func `a member's unadvertised addresses count as its hosts only if it is on this machine`() throws {
        var metadata = try Self.metadata("203.0.113.9:30946")
        _ = try Self.label("0.0.0.0:7946", ["0.0.0.0:1234"], advertised: "203.0.113.9:30946").write(to: &metadata)
        let there = ListenerLabel.listener(of: metadata, mark: "other")
        #expect(there.hosts == ["203.0.113.9"] && there.ports == [1234, 7946, 30946] && !there.isHere)
        #expect(there.elsewhere == ["10.0.0.5", "192.168.1.5", "172.17.0.1", "fd00::5"])
        let here = ListenerLabel.listener(of: metadata, mark: "m")
        #expect(here.isHere && here.elsewhere.isEmpty && here.hosts == there.hosts.union(there.elsewhere))
    }

    @Test func `new addresses are announced at once, then once per minute, and removals after ten minutes`() {
        let start = ContinuousClock.now
        var announcer = AddressAnnouncer(["a", "b"])
        let seen = [
            (["a"], 0), (["a", "c"], 1), (["d"], 2), (["d"], 60), (["d"], 61), (["d"], 200), ([], 300), ([], 899),
            ([], 900),
        ].map {
            announcer.isDue($0, at: start + .seconds($1))
        }
        #expect(seen == [false, true, false, false, true, false, false, false, true])
    }
}
