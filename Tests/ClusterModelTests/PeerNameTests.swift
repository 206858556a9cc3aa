internal import ClusterModel
internal import Testing

struct PeerNameTests {
    @Test(arguments: [
        ("ipv4:192.0.2.1:50000", "192.0.2.1"), ("ipv6:[2001:db8::1]:443", "2001:db8::1"), ("ipv6:::1:443", "::1"),
        ("unix", nil), ("unix:/run/a.sock", nil), ("", nil),
    ])
    func `the name of a caller gives its address`(name: String, host: String?) {
        #expect(PeerAddress(peerName: name)?.host == host)
    }
}
