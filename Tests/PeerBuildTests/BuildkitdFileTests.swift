internal import ArgumentParser
internal import Authorization
internal import ClusterModel
internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import History
internal import Interfaces
internal import Testing
internal import Worker

@testable internal import PeerBuild

/// Files that buildkitd v0.32 accepts (`cmd/buildkitd/config`).
@Suite struct BuildkitdFileTests {
    private static func read(_ text: String) throws -> LoadedConfiguration { try LoadedConfiguration(toml: text) }

    @Test(arguments: [
        "root = ''\ntrace = false\nproxyNetwork = false\nprovenanceEnvDir = ''\ninsecure-entitlements = []",
        "[log]\nlevel = ''\nformat = ''", "[grpc]\ndebugAddress = ''\n[grpc.tls]\nca = ''\ncert = ''\nkey = ''",
        "[worker.oci]\nenabled = true\nsnapshotter = 'overlayfs'\nrootless = false\nbinary = ''\nselinux = false",
        "[worker.oci]\nmax-parallelism = 0\napparmor-profile = ''\nnetworkMode = ''\nreservedSpace = 0\ngcpolicy = []",
        "[worker.oci]\nmax-parallelism = -1", "[worker.containerd]\nenabled = false\nselinux = true",
        "[frontend.'dockerfile.v0']\nenabled = true\n[frontend.'gateway.v0']\nenabled = true\nallowedRepositories = []",
        "[cdi]\nspecDirs = []", "[cache.gha.verify]\nrequired = false", "[otel]\n[system]",
    ])
    func `values that mean the default change nothing and give no warning`(text: String) throws {
        let read = try Self.read(text)
        #expect(try read.effectiveLines == Self.read("").effectiveLines)
        #expect(read.warnings.isEmpty)
    }

    @Test(arguments: [
        "colour = 'red'", "[otel]\nsocketPath = '/s'", "[system]\nmaxRegistryConcurrency = 2\nplatformsCacheMaxAge = 1",
        "[grpc]\ndebugAddress = ':6060'", "[worker.oci]\nsnapshotter = 'stargz'", "[worker.oci]\ncniPoolSize = 4",
        "[worker.oci.stargzSnapshotter]\na = 1\nb = 2", "[worker.oci]\ndefaultCgroupParent = 'x'",
        "[worker.containerd]\nenabled = true\nnamespace = 'x'\ngc = false", "[worker.oci]\nnewKey = 1",
        "[cache.gha.sign]\ncommand = ['sign']", "insecure-entitlements = ['all']",
        "[worker.oci]\nbridgeSubnet = '10.0.0.0/28'", "[[worker.oci.gcpolicy]]\nfilters = ['kind==regular']",
    ])
    func `an unsupported key gives one warning with its line, and changes nothing`(text: String) throws {
        let read = try Self.read(text)
        #expect(read.warnings.count == 1 && read.warnings[0].contains(#/^f:[12]: /#), "\(read.warnings)")
        #expect(try read.effectiveLines == Self.read("").effectiveLines)
    }

    @Test(arguments: [
        "[worker.oci]\napparmor-profile = 'p'", "[worker.oci]\nSELinux = true", "[cache.gha.verify]\nrequired = true",
        "[worker.oci]\nuserRemapUnsupported = 'u'",
        "[worker.oci]\nenabled = false\n[worker.containerd]\nselinux = true",
    ])
    func `an unsupported security key is rejected`(text: String) {
        let error = #expect(throws: ConfigurationError.self) { try Self.read(text) }
        #expect(error?.problems.count == 1 && error?.description.contains("weaken security") == true)
    }

    @Test func `proxyNetwork makes all steps use the recording proxy`() throws {
        let read = try Self.read("proxyNetwork = true")
        #expect(read.configuration.worker.requiresProxyNetwork)
        #expect(read.warnings.isEmpty)
    }

    @Test func `a scope has the egress lists of its ancestors, and an empty allow list stays a restriction`() throws {
        let text = "[scope.a]\negress-deny = ['10.0.0.0/8']\n[scope.'a/*']\negress-allow = []"
        let scopes = try Self.read(text).configuration.scopes
        let rules = scopes.egressRules(of: try #require(CacheScope("a/b/c")))
        #expect(rules == [EgressRules(deny: ["10.0.0.0/8"]), EgressRules(allow: [])])
        #expect(scopes.egressRules(of: .root).isEmpty)
        #expect(throws: ConfigurationError.self) { try Self.read("[scope.a]\negress-deny = ['https://a']") }
    }

    @Test func `values are parsed as in buildkitd, and keys are case-insensitive`() throws {
        let loaded = try Self.read(
            """
            Root = "state"
            trace = true
            [LOG]
            level = "Warning"
            [history]
            maxage = "1h30m"
            maxEntries = 100000
            [worker.oci]
            MaxUsedSpace = "1.5 T"
            minFreeSpace = "120%"
            gcKeepStorage = "2PB"
            networkMode = "cni"
            labels = { Root = "x" }
            gcpolicy = [{ keepDuration = "0", maxUsedSpace = 5e9, reservedSpace = "" }]
            """)
        let read = loaded.configuration
        #expect(read.root == FileManager.default.currentDirectoryPath + "/state" && read.log.level == .warn)
        #expect(read.history.age == .seconds(5_400) && read.history.count == 4_000)
        #expect(read.disk.maximum == .bytes(3 << 39) && read.disk.reserved == .bytes(2 << 50))
        #expect(read.disk.minimumFree == .percent(100) && read.disk.policies?.first?.maximum == .bytes(5_000_000_000))
        #expect(read.worker.networkMode == .bridge && read.worker.labels == ["Root": "x"] && loaded.warnings.count == 2)
    }

    @Test func `the containerd worker's settings apply if it is the only worker`() throws {
        let read = try Self.read(
            "[worker.oci]\nenabled = false\n[worker.containerd]\nenabled = true\nmax-parallelism = 3")
        #expect(read.configuration.worker.slots == 3 && read.warnings.isEmpty)
    }

    @Test func `an unauthenticated TCP address needs grpc.insecure`() throws {
        let text = "[grpc]\naddress = ['tcp://:1234']\n"
        #expect(throws: ConfigurationError.self) { try Self.read(text) }
        let read = try Self.read(text + "insecure = true")
        #expect(read.configuration.api.addresses.map(\.description) == ["tcp://0.0.0.0:1234"])
        #expect(throws: ConfigurationError.self) { try Self.read("[http]\naddress = '0.0.0.0:80'") }
    }

    @Test func `frontend images are restricted by repository, whatever the tag`() throws {
        let frontends = try Self.read("[frontend.'gateway.v0']\nallowedRepositories = ['a/b:1']").configuration
            .frontends
        #expect(frontends.refusal(ofImage: "docker.io/a/b:2") == nil && frontends.refusal(ofImage: "a/bc") != nil)
        #expect(
            try Self.read("[frontend.'gateway.v0']\nenabled = false").configuration.frontends.refusal(ofImage: "a/b")
                != nil)
    }

    @Test func `line numbers in messages are correct for CRLF line endings`() throws {
        #expect(try Self.read("\r\n[worker.oci]\r\ncniPoolSize = 1\r\n").warnings.first?.hasPrefix("f:3: ") == true)
    }
}
