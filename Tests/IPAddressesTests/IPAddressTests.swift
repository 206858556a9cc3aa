internal import IPAddresses
internal import Testing

@Suite struct IPAddressTests {
    @Test(arguments: [
        ("10.0.0.255", "10.0.0.255"), ("FD00:0:0:0:0:0:0:1", "fd00::1"), ("::", "::"), ("::ffff:a00:1", "10.0.0.1"),
    ])
    func `an address is printed in its standard form`(text: String, standard: String) {
        #expect(IPAddress(text)?.text == standard)
    }

    @Test(arguments: [
        "", "10.0.0", "10.0.0.256", "010.0.0.1", "1:2:3", "1::2::3", "12345::", "fe80::1%eth0", "[::1]", "1.2.3.4\0x",
    ])
    func `only standard forms are parsed by default`(text: String) { #expect(IPAddress(text) == nil) }

    @Test(arguments: ["127.1", "0177.0.0.1", "0x7f000001", "2130706433", "[::ffff:127.0.0.1]"])
    func `a check can recognise every spelling that a resolver accepts`(text: String) {
        #expect(IPAddress(anySpelling: text)?.text == "127.0.0.1")
    }

    @Test(arguments: [
        ("localhost:80", true), ("127.9.9.9", true), ("[::1]", true), ("[::1]:80", true), ("", false),
        ("127.example.com", false), ("127.0.0.1.example.com:80", false), ("[::1].example.com", false),
        ("[127.0.0.1]", false), ("[::100]", false), ("[1::]", false), ("0.0.0.0", false), ("128.0.0.1", false),
    ])
    func `a loopback host is recognised with or without a port`(authority: String, isLoopback: Bool) {
        #expect(IPAddress.isLoopback(authority: authority) == isLoopback)
    }

    @Test(arguments: [
        ("169.254.0.1", true), ("169.255.0.1", false), ("febf::1", true), ("fec0::1", false), ("fe8::1", false),
    ])
    func `link-local addresses are recognised`(text: String, isLinkLocal: Bool) {
        #expect(IPAddress(text)?.isLinkLocal == isLinkLocal)
    }

    @Test(arguments: [
        ("10.16.0.0/12", "10.31.255.255", true), ("10.16.0.0/12", "10.32.0.0", false), ("0.0.0.0/0", "::1", false),
        ("fd00::/8", "fdff::1", true), ("10.0.0.1", "10.0.0.1", true), ("10.0.0.1", "10.0.0.0", false),
    ])
    func `a network has the addresses with its prefix`(network: String, address: String, isInside: Bool) throws {
        let parsed = try #require(IPAddress(address))
        #expect(IPNetwork(network)?.contains(parsed) == isInside)
    }

    @Test(arguments: ["", "/8", "10/8", "10.0.0.0/", "10.0.0.0/33", "10.0.0.0/-1", "10.0.0.0/8/8", "::/129"])
    func `a malformed network is rejected`(text: String) { #expect(IPNetwork(text) == nil) }
}
