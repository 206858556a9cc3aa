internal import ClusterModel
internal import Foundation
internal import Isolation
internal import LLB
internal import Testing

@testable import Worker

/// The value types of step networking; EndToEndTests covers real packets.
@Suite struct StepNetworkValueTests {
    @Test func `name servers are found in a file with CR LF line ends`() {
        let file = ResolvConf("search example\r\nnameserver 127.0.0.53\r\n")
        #expect(file.replacingLocalServers { _ in "10.0.0.1" } == "search example\nnameserver 10.0.0.1\n")
    }

    @Test(arguments: [
        ("10.112.0.0/20", 4_096), ("10.0.0.0/8", 1 << 24), ("192.0.2.7/32", 1), ("0.0.0.0/0", 1 << 32),
        ("10.112.1.0/20", nil), ("10.112.0.0", nil), ("10.112.0.0/33", nil), ("fd00::/64", nil), ("10.1/16", nil),
    ])
    func `a subnet is parsed only from valid IPv4 CIDR text without host bits`(_ text: String, count: Int?) {
        let block = IPv4Subnet(text)
        #expect(block?.count == count)
        #expect(block == nil || block?.description == text)
    }

    @Test func `a subnet is free if it overlaps no route except the default route`() throws {
        let machine = HostNetwork(
            routes: """
                Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
                wifi\t00000000\t0102A8C0\t0003\t0\t0\t600\t00000000\t0\t0\t0
                eth0\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\t0\t0
                eth0\t0000000A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0
                vpn0\t0010700A\t00000000\t0001\t0\t0\t0\t00F0FFFF\t0\t0\t0
                """)
        #expect(machine.defaultInterface == "eth0")
        #expect(machine.routed.map(\.description) == ["10.0.0.0/16", "10.112.16.0/20"])
        let ranges = ["10.112.0.0/20", "10.112.0.0/12", "10.112.17.0/24", "10.1.0.0/16"].compactMap { IPv4Subnet($0) }
        #expect(ranges.map { range in machine.routed.contains(where: range.overlaps) } == [false, true, true, false])
    }

    @Test func `steps get no subnet that the machine may reach by its default route`() throws {
        func first(_ addresses: [String], routed: [String] = []) -> String? {
            StepSubnets.candidates(routed: routed.compactMap { IPv4Subnet($0) }, addresses: addresses, seed: 255)
                .first?.description
        }
        #expect(first(["192.168.1.2", "fd00::1"]) == "10.127.240.0/20")
        #expect(first(["192.168.1.2"], routed: ["10.127.0.0/16"]) == "10.112.0.0/20")
        #expect(first(["100.64.0.7", "10.96.0.10"]) == "248.127.240.0/20")
        #expect(first(["10.0.0.5"], routed: ["240.0.0.0/4"]) == nil)
    }

    @Test func `a node's ports are blocked at its addresses, and at all local ones if it is on this host`() {
        let ports = BlockedPorts([
            .init(hosts: ["192.0.2.1", "2001:db8::1", "no address; drop table"], ports: [7946, 1234]),
            .init(hosts: ["10.0.0.1"], ports: [7947]), .init(hosts: [], ports: [80], isHere: true),
            // A remote node whose container bridge has the same address as this host's.
            .init(hosts: ["192.0.2.2"], elsewhere: ["198.51.100.2", "172.17.0.1"], ports: [7948]),
        ])
        let (v4, v6) = ports.pairs(localAddresses: ["10.0.0.1", "172.17.0.1", "fd00::1"])
        #expect(
            v4.map(\.description) == [
                "10.0.0.1:80", "10.0.0.1:7947", "172.17.0.1:80", "172.17.0.1:7947", "192.0.2.1:1234", "192.0.2.1:7946",
                "192.0.2.2:7948", "198.51.100.2:7948",
            ])
        #expect(
            v6.map(\.description) == ["[2001:db8::1]:1234", "[2001:db8::1]:7946", "[fd00::1]:80", "[fd00::1]:7947"])
    }

    @Test func `the router takes only neighbor discovery from a step's link-local address`() {
        let rules = RouterScripts.routerRules.split(separator: "\n").map { $0.trimmingCharacters(in: .whitespaces) }
        let accepted = rules.prefix { $0 != "ip6 saddr fe80::/10 drop" }.filter { $0.hasSuffix(" accept") }
        #expect(
            accepted == [
                #"iifname { "uplink", "lo" } accept"#, "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
            ])
    }

    @Test func `only host-local name servers are replaced`() {
        let file = ResolvConf(
            "# by hand\nnameserver 127.0.0.53\nnameserver 192.0.2.53\nnameserver\t::1\nsearch corp.example\noptions edns0\n"
        )
        #expect(file.nameServers == ["127.0.0.53", "192.0.2.53", "::1"])
        #expect(
            file.replacingLocalServers { $0 == "::1" ? nil : "10.112.0.3" }
                == "# by hand\nnameserver 10.112.0.3\nnameserver 192.0.2.53\nsearch corp.example\noptions edns0\n")
    }

    @Test func `DNS settings override only the fields that they set`() {
        let file = ResolvConf("nameserver 192.0.2.1\nnameserver 192.0.2.2\ndomain home\noptions edns0\n")
        var dns = DNSSettings()
        dns.nameServers = ["127.0.0.53"]
        dns.searchDomains = ["a.example", "b.example"]
        #expect(
            file.overridden(by: dns).replacingLocalServers { _ in "10.112.0.3" }
                == "options edns0\nnameserver 10.112.0.3\nsearch a.example b.example\n")
    }

    @Test(arguments: [("shop/pr", true), ("shop/pr/job", true), ("shop", false), ("shop/other", false), ("", false)])
    func `a network namespace is reused only by scopes that trust its last step`(_ path: String, isReused: Bool) throws
    {
        let new = NetworkPool.Idle(network: try .ofThisProcess())
        let used = NetworkPool.Idle(network: try .ofThisProcess(), scope: try #require(CacheScope("shop/pr")))
        var ready = [new, used]
        let taken = NetworkPool.Idle.take(from: &ready, for: CacheScope(path) ?? .root)
        let isExpected = taken === (isReused ? used : new).network
        #expect(isExpected)
        #expect(ready.count == (isReused ? 1 : 0))
    }

    @Test func `a network namespace that sent traffic is not reused`() {
        let silent = """
            Icmp: InMsgs OutMsgs
            Icmp: 0 0
            Tcp: RtoMin ActiveOpens PassiveOpens
            Tcp: 200 0 0
            Udp: InDatagrams OutDatagrams
            Udp: 0 0
            Udp6OutDatagrams                \t0
            """
        #expect(NetworkNamespace.showsNoTraffic(silent))
        #expect(!NetworkNamespace.showsNoTraffic(silent.replacing("200 0 0", with: "200 0 1")))
        #expect(!NetworkNamespace.showsNoTraffic(silent.replacing("Udp: 0 0", with: "Udp: 0 3")))
        #expect(
            !NetworkNamespace.showsNoTraffic(silent.replacing("Datagrams                \t0", with: "Datagrams \t1")))
        #expect(!NetworkNamespace.showsNoTraffic("unreadable"))
    }

    @Test(arguments: [
        ("Tcp: ActiveOpens AttemptFails RetransSegs\nTcp: 5 0 0", false),
        ("Tcp: ActiveOpens AttemptFails RetransSegs\nTcp: 5 1 0", true),
        ("Tcp: ActiveOpens AttemptFails RetransSegs\nTcp: 5 0 1", true),
        ("Udp: InDatagrams NoPorts OutDatagrams\nUdp: 2 0 2", false),
        ("Udp: InDatagrams NoPorts OutDatagrams\nUdp: 1 0 2", true),
        ("Icmp: InMsgs InEchoReps OutEchos\nIcmp: 1 0 1", true),
        ("Udp6InDatagrams \t0\nUdp6OutDatagrams \t1", true),
    ])
    func `counters show packets that got no answer`(counters: String, isUnanswered: Bool) {
        #expect(NetworkNamespace.showsUnansweredTraffic(counters) == isUnanswered)
    }
}
