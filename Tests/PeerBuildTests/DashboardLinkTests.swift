internal import ClusterModel
internal import Testing

@testable internal import Daemon
@testable internal import PeerBuild

/// The URL that builds print.
struct DashboardLinkTests {
    private func link(certified: [String]?, isInContainer: Bool = false, toml: String = "") throws -> String? {
        var settings = try LoadedConfiguration(toml: toml).configuration
        settings.name = "build-1"
        settings.process.httpAddress = PeerAddress(host: "0.0.0.0", port: 7980)
        settings.process.httpHasTLS = certified != nil
        settings.process.certifiedHosts = certified ?? []
        settings.process.isInContainer = isInContainer
        return settings.dashboardLink(advertising: PeerAddress(host: "10.244.0.5", port: 7946))?.address
    }

    @Test func `a link has a host that the certificate covers`() throws {
        #expect(try link(certified: ["10.244.0.5"]) == "https://10.244.0.5:7980")
        #expect(try link(certified: ["*.example"]) == "https://build-1.example:7980")
        #expect(try link(certified: ["peerbuild.peerbuild.svc", "localhost"]) == nil)
    }

    @Test func `a container's address is no link, and the public URL always is`() throws {
        #expect(try link(certified: nil) == "http://10.244.0.5:7980")
        #expect(try link(certified: nil, isInContainer: true) == nil)
        let toml = "http.pageURL = \"https://builds.example/\""
        #expect(try link(certified: ["localhost"], isInContainer: true, toml: toml) == "https://builds.example")
    }
}
