internal import ArgumentParser
internal import GarbageCollection
internal import Foundation
internal import HTTP
internal import OCI
internal import Registry
internal import Testing
internal import Worker

@testable internal import PeerBuild

@Suite struct NodeConfigurationTests {
    private static func faults(_ body: () throws -> Void) -> [String] {
        do {
            try body()
            return []
        } catch {
            return (error as? NodeConfigurationError)?.faults ?? ["\(error)"]
        }
    }

    @Test func `timeouts, DNS settings and client certificates are read, and bad values are reported`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try ConfigurationFile.settings(in: text, path: "f").configuration(hostName: "h")
        }
        let good = try read(
            """
            http-client = { blob-timeout = "1h", response-timeout = 90, retry-timeout = "0s" }
            dns = { nameservers = ["192.0.2.53", "fd00::53"], options = ["ndots:2"] }
            [registry."localhost:5000"]
            http = false
            tlsconfigdir = ["/certs"]
            [[registry."localhost:5000".keypair]]
            key = "/k"
            cert = "/c"
            """)
        let limits = good.httpLimits
        #expect([limits.blobTimeout, limits.responseTimeout, limits.retryTimeout] == [.seconds(3600), .seconds(90), .zero])
        #expect(good.dns.nameServers.count == 2 && good.dns.options == ["ndots:2"])
        let host = try #require(good.registries["localhost:5000"]?.host)
        #expect(host.http == false && host.tlsDirectories == ["/certs"])
        #expect(host.keyPairs == [.init(key: "/k", certificate: "/c")])
        let bad = """
            http-client = { connect-timeout = 0, idle-timeout = "soon" }
            dns = { nameservers = ["dns.example"] }
            registry = { r = { keypair = [{ key = "/k" }] } }
            """
        #expect(Self.faults { _ = try read(bad) }.count == 4)
    }

    @Test func `step limits are read, and all bad values are reported`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try ConfigurationFile.settings(in: "[steps]\n" + text, path: "f").configuration(hostName: "h")
        }
        let good = try read("memory-total = \"2GiB\"\ndisk-limit = \"40%\"\npids-limit = 0\ntimeout = \"12h\"")
        #expect(good.stepLimits.totalMemoryBytes == 2 << 30 && good.disk.step == .percent(40))
        #expect(good.stepLimits.pids == 0 && good.stepLimits.timeout == .seconds(43_200))
        let bad = "memory-total = 5\ndisk-limit = \"much\"\npids-limit = 1\ntimeout = \"soon\""
        #expect(Self.faults { _ = try read(bad) }.count == 4)
    }

    @Test func `copies and the time of a drain are read, and refused beyond their ranges`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try ConfigurationFile.settings(in: "[cluster]\n" + text, path: "f").configuration(hostName: "h")
        }
        let pool = try read("slots = 0\nseed-timeout = \"5s\"\nplacement-timeout = \"10m\"")
        #expect(pool.slots == 0 && pool.seedSeconds == 5 && pool.placementSeconds == 600)
        let good = try read("min-copies = 3\nmin-copies-cost = \"1m\"\ndrain-timeout = \"2h\"")
        #expect(good.disk.copiesMin == 3 && good.disk.copiedCostMin == 60 && good.drainSeconds == 7_200)
        #expect(
            Self.faults { _ = try read("min-copies = 0\nmin-copies-cost = -1\ndrain-timeout = \"25h\"") }.count == 3)
    }

    @Test func `a whole file is read`() throws {
        let text = """
            root = "/data"
            insecure-entitlements = ["network.host"]
            provenanceEnvDir = "/fields"
            [log]
              level = "warn"
              format = "json"
            [grpc]
              address = ["unix:///run/x.sock", "tcp://127.0.0.1:1234"]
              [grpc.tls]
                ca = "/ca"
                cert = "/cert"
                key = "/key"
            [worker.oci]
              max-parallelism = 3
              platforms = ["linux/arm64"]
              maxUsedSpace = "20GB"
              no-new-privileges = true
              networkMode = "bridge"
              bridgeSubnet = "10.1.0.0/16"
              [worker.oci.labels]
                disk = "ssd"
            [registry."docker.io"]
              mirrors = ["mirror.example:5000"]
            [registry."localhost:5000"]
              http = true
              ca = ["/a.pem"]
            [cdi]
              specDirs = ["/devices"]
              autoAllowed = ["a/b"]
            [transfer]
              rate-limit = "100MB"
              max-serving = 5
            [history]
              maxAge = 3600
              maxEntries = 7
            [cluster]
              name = "farm"
              node-name = "n1"
              local-cache-mounts = ["apt", "/go/*"]
              bind = "0.0.0.0:7000"
              join = ["a:7946", "b:7946"]
              key-file = "/key"
            """
        let settings = try ConfigurationFile.settings(in: text, path: "node.toml")
        let configuration = try settings.configuration(hostName: "host")
        #expect(configuration.name == "n1")
        #expect(configuration.root == "/data")
        #expect(configuration.addresses == [.unix(path: "/run/x.sock"), .tcp(host: "127.0.0.1", port: 1234)])
        #expect(configuration.slots == 3 && configuration.spareSlots == 0)
        #expect(configuration.devices == CDISettings(directories: ["/devices"], allowed: ["a/b"]))
        #expect(configuration.rateLimit == 100_000_000 && configuration.servingMax == 5)
        #expect(configuration.historySeconds == 3_600 && configuration.historyEntries == 7)
        #expect(configuration.labels == ["disk": "ssd"])
        #expect(configuration.platforms.map(\.description) == ["linux/arm64"])
        #expect(configuration.disk.maximum == .bytes(20 << 30) && configuration.disk.collects)
        #expect(configuration.forbidsNewPrivileges && configuration.localCacheMounts == ["apt", "/go/*"])
        #expect(configuration.provenanceDirectory == "/fields")
        let network = (configuration.networkMode, configuration.networkRange.map { "\($0)" })
        #expect("\(network.0)" == "bridge" && network.1 == "10.1.0.0/16")
        #expect(configuration.registries["docker.io"]?.mirrors == ["mirror.example:5000"])
        #expect(configuration.registries["localhost:5000"] == RegistrySettings(isHTTP: true, authorities: ["/a.pem"]))
        #expect(configuration.clusterName == "farm")
        #expect(configuration.join == ["a:7946", "b:7946"])
        #expect(configuration.logFormat == .json)
        #expect(configuration.entitlements == [.networkHost])
        #expect(configuration.tls == TLSFiles(authority: "/ca", certificate: "/cert", key: "/key"))
    }

    @Test func `collections are configured as in buildkitd's file`() throws {
        let text = """
            [worker.oci]
              gc = false
              reservedSpace = "10%"
              minFreeSpace = 5000
              [[worker.oci.gcpolicy]]
                keepDuration = "48h"
                filters = ["type==source.local", "type==exec.cachemount"]
                maxUsedSpace = "512MB"
              [[worker.oci.gcpolicy]]
                all = true
                keepDuration = 60
                keepBytes = 1024000000
                minFreeSpace = "20%"
            """
        let disk = try ConfigurationFile.settings(in: text, path: "f").configuration(hostName: "host").disk
        #expect(!disk.collects && disk.reserved == .percent(10) && disk.minimumFree == .bytes(5_000))
        let policies = try #require(disk.policies)
        #expect(policies.map(\.keepDuration) == [172_800_000_000_000, 60_000_000_000])
        #expect(policies.map(\.takesAll) == [false, true] && policies.map(\.filters.count) == [2, 0])
        #expect(policies.map(\.maximum) == [.bytes(512 << 20), nil])
        #expect(policies.map(\.reserved) == [nil, .bytes(1_024_000_000)] && policies[1].minimumFree == .percent(20))
    }

    @Test func `a policy that cannot be followed is refused with its reason`() {
        let text = """
            [[worker.oci.gcpolicy]]
            keepDuration = "soon"
            maxUsedSpace = "much"
            """
        let faults = Self.faults { _ = try ConfigurationFile.settings(in: text, path: "f") }
        #expect(faults.count == 2)
        for part in ["\"soon\" must be a time", "\"much\" must be a size"] {
            #expect(faults.contains { $0.contains("worker.oci.gcpolicy") && $0.contains(part) }, "\(part)")
        }
    }

    @Test func `unknown keys of PeerBuild's own tables are named with their lines, all at once`() {
        let text = """
            root = "/data"
            colour = "red"
            [cluster]
              nmae = "x"
            [steps]
              speed = 3
            """
        let faults = Self.faults { _ = try ConfigurationFile.settings(in: text, path: "node.toml") }
        #expect(
            Set(faults) == [
                "node.toml:4: cluster.nmae is not a known key",
                "node.toml:6: steps.speed is not a known key",
            ])
    }

    @Test func `a value of the wrong kind is named with its line`() {
        let faults = Self.faults {
            _ = try ConfigurationFile.settings(in: "[registry.\"r\"]\nhttp = \"yes\"\n", path: "f")
        }
        #expect(faults == ["f:2: registry.r.http must be true or false"])
    }

    @Test func `text that is no TOML is named with its line`() {
        let faults = Self.faults { _ = try ConfigurationFile.settings(in: "root = \"/x\"\n[cluster\n", path: "f") }
        #expect(faults.count == 1)
        #expect(faults.first?.hasPrefix("f: line 2") == true)
    }

    @Test func `flag wins over environment, environment over file, file over default`() throws {
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-config-\(UUID().uuidString).toml"
        defer { try? FileManager.default.removeItem(atPath: file) }
        let text = "root = \"/file\"\n[cluster]\nname = \"file\"\nslots = 1\n[log]\nlevel = \"warn\"\n"
        try Data(text.utf8).write(to: URL(fileURLWithPath: file))
        let command = try NodeCommand.parse(["--config", file, "--root", "/flag"])
        let configuration = try command.resolved(
            environment: ["PEERBUILD_ROOT": "/env", "PEERBUILD_SLOTS": "2", "PEERBUILD_NODE_NAME": "n"])
        #expect(configuration.root == "/flag")
        #expect(configuration.slots == 2)
        #expect(configuration.name == "n")
        #expect(configuration.clusterName == "file")
        #expect(configuration.logLevel == .warn)
        #expect(configuration.logFormat == .text)
    }

    @Test func `all faults of the values are told at once`() throws {
        let command = try NodeCommand.parse([
            "--name", "a b", "--root", "relative", "--addr", "http://x", "--bind", "nowhere", "--join", "x:0",
            "--slots", "4097", "--label", "bare", "--platform", "", "--log-level", "loud", "--tlscert", "/c",
            "--network-mode", "cni", "--network-range", "10.0.0.1/8",
        ])
        let faults = Self.faults { _ = try command.resolved(environment: [:]) }
        let wrong = ["name", "root", "addr", "bind", "join", "slots", "label", "platform", "log-level", "tlscert"]
        for flag in wrong + ["network-mode", "network-range"] {
            #expect(faults.contains { $0.contains("--\(flag)") }, "\(flag) in \(faults)")
        }
    }

    @Test func `without a key only loopback is bound, without TLS only loopback is served`() throws {
        let open = try NodeCommand.parse(["--name", "n", "--bind", "0.0.0.0:7946", "--addr", "tcp://0.0.0.0:1234"])
        let faults = Self.faults { _ = try open.resolved(environment: [:]) }
        #expect(faults.count == 2)
        let plain = try NodeCommand.parse(["--name", "n"]).resolved(environment: [:])
        #expect(plain.bind == NodeConfiguration.defaultBindWithoutKey)
        let keyed = try NodeCommand.parse(["--name", "n", "--cluster-key-file", "/k"]).resolved(environment: [:])
        #expect(keyed.bind == NodeConfiguration.defaultBind)
        let insecure = try NodeCommand.parse(["--name", "n", "--addr", "tcp://0.0.0.0:1234", "--insecure"])
        #expect(try insecure.resolved(environment: [:]).addresses == [.tcp(host: "0.0.0.0", port: 1234)])
    }

    @Test func `status in JSON has the fields of the contract, and the node's counters`() throws {
        let member = StatusReport.Member(
            name: "n", address: "a:1", state: "alive", incarnation: 1, slots: 2, running: 1, queued: 0,
            labels: ["k": "v"], platforms: ["linux/amd64"], cacheKeys: 3, cacheBytes: 4, version: "1")
        let build = StatusReport.Build(
            ref: "r", home: "n", vertices: 5, completed: 4, cached: 3, running: 1, started: "2026-01-01T00:00:00Z")
        let text = try StatusReport(members: [member], builds: [build]).json()
        #expect(
            text == #"{"builds":[{"cached":3,"completed":4,"home":"n","ref":"r","running":1,"#
                + #""started":"2026-01-01T00:00:00Z","vertices":5}],"counters":{"bloomHits":0,"bloomHitsDenied":0,"#
                + #""layerBytesDeduplicated":0,"layerBytesLeftOut":0,"layerBytesPrefetched":0,"layerBytesPulled":0,"#
                + #""layerBytesResumed":0,"layerBytesServed":0,"links":{},"registryBytesPulled":0,"#
                + #""verticesExecuted":0},"gossip":{"keyring":[],"seeds":[],"warnings":[]},"links":[],"members":[{"#
                + #""address":"a:1","alternatives":[],"cacheBytes":4,"cacheKeys":3,"conditions":[],"cpuBusy":0,"#
                + #""diskFree":0,"incarnation":1,"labels":{"k":"v"},"loadAgeSeconds":-1,"memoryFree":0,"name":"n","#
                + #""platforms":["linux/amd64"],"queued":0,"running":1,"slots":2,"state":"alive","version":"1"}]}"#)
    }

    @Test(arguments: [("512MB", 512_000_000), ("1GiB", 1_073_741_824), ("7", 7), ("1.5k", 1_536)] as [(String, Int64)])
    func `sizes are read`(text: String, bytes: Int64) { #expect(SizeArgument(argument: text)?.bytes == bytes) }

    @Test(arguments: ["", "x", "-1", "1XB"]) func `texts that are no size are refused`(text: String) {
        #expect(SizeArgument(argument: text) == nil)
    }

    @Test(arguments: [("90s", 90), ("1h30m", 5_400), ("48h", 172_800)] as [(String, Int64)])
    func `durations are read`(text: String, seconds: Int64) {
        #expect(DurationArgument(argument: text)?.nanoseconds == seconds * 1_000_000_000)
    }
}
