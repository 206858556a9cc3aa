internal import ArgumentParser
internal import CacheMounts
internal import Client
internal import ClusterModel
internal import Daemon
internal import Execution
internal import Foundation
internal import GarbageCollection
internal import GoFormats
internal import HTTP
internal import History
internal import Interfaces
internal import OCI
internal import Protos
internal import Registry
internal import Testing
internal import Worker

@testable import PeerBuild

@Suite struct NodeConfigurationTests {
    private static func problems(_ body: () throws -> Void) -> [String] {
        do {
            try body()
            return []
        } catch {
            return (error as? ConfigurationError)?.problems ?? ["\(error)"]
        }
    }

    @Test func `timeouts, DNS settings and client certificates are read, and bad values are reported`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try LoadedConfiguration(toml: text).configuration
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
        #expect(
            [limits.blobTimeout, limits.responseTimeout, limits.retryTimeout] == [.seconds(3600), .seconds(90), .zero])
        #expect(good.dns.nameServers.count == 2 && good.dns.options == ["ndots:2"])
        let host = try #require(good.registries["localhost:5000"])
        #expect(host.http == false && host.tlsDirectories == ["/certs"])
        #expect(host.keyPairs == [.init(key: "/k", certificate: "/c")])
        let bad = """
            http-client = { connect-timeout = 0, idle-timeout = "soon" }
            dns = { nameservers = ["dns.example"] }
            """
        #expect(Self.problems { _ = try read(bad) }.count == 3)
        #expect(Self.problems { _ = try read(#"registry = { r = { keypair = [{ key = "/k" }] } }"#) }.count == 1)
    }

    @Test func `step limits are read, and all bad values are reported`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try LoadedConfiguration(toml: "[steps]\n" + text).configuration
        }
        let good = try read("memory-total = \"2GiB\"\ndisk-limit = \"40%\"\npids-limit = 0\ntimeout = \"12h\"")
        #expect(good.stepLimits.totalMemoryBytes == 2 << 30 && good.disk.step == .percent(40))
        #expect(good.stepLimits.pids == 0 && good.stepLimits.timeout == .seconds(43_200))
        let bad = "memory-total = 5\ndisk-limit = \"much\"\npids-limit = 1\ntimeout = \"soon\""
        #expect(Self.problems { _ = try read(bad) }.count == 4)
    }

    @Test func `replication and timeout settings are parsed, and rejected outside their ranges`() throws {
        func read(_ text: String) throws -> NodeConfiguration {
            try LoadedConfiguration(toml: "[cluster]\n" + text).configuration
        }
        let pool = try read("slots = 0\nseed-timeout = \"5s\"\nplacement-timeout = \"10m\"")
        #expect(pool.worker.slots == 0)
        #expect(pool.cluster.seedTimeout == .seconds(5))
        #expect(pool.cluster.placementTimeout == .seconds(600))
        let good = try read("min-copies = 3\nmin-copies-cost = \"1m\"\ndrain-timeout = \"2h\"")
        #expect(good.disk.copiesMin == 3 && good.disk.replicatedCostMin == 60)
        #expect(good.cluster.drainTimeout == .seconds(7_200))
        #expect(
            Self.problems { _ = try read("min-copies = 0\nmin-copies-cost = -1\ndrain-timeout = \"25h\"") }.count == 3)
    }

    @Test func `a complete configuration file is parsed`() throws {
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
        let configuration = try LoadedConfiguration(toml: text).configuration
        #expect(configuration.name == "n1")
        #expect(configuration.root == "/data")
        #expect(configuration.api.addresses.map(\.description) == ["unix:///run/x.sock", "tcp://127.0.0.1:1234"])
        #expect(configuration.worker.slots == 3 && configuration.worker.spareSlots == 0)
        #expect(configuration.devices == CDISettings(directories: ["/devices"], allowed: ["a/b"]))
        #expect(configuration.cluster.transferRateLimit == 100 << 20 && configuration.cluster.servedTransfersMax == 5)
        #expect(configuration.history.age == .seconds(3_600) && configuration.history.count == 7)
        #expect(configuration.worker.labels == ["disk": "ssd"])
        #expect(configuration.worker.platforms.map(\.description) == ["linux/arm64"])
        #expect(configuration.disk.maximum == .bytes(20 << 30) && configuration.disk.collects)
        #expect(configuration.worker.forbidsNewPrivileges && configuration.mounts.local == ["apt", "/go/*"])
        #expect(configuration.provenanceDirectory == "/fields")
        let network = (configuration.worker.networkMode, configuration.worker.networkRange.map { "\($0)" })
        #expect("\(network.0)" == "bridge" && network.1 == "10.1.0.0/16")
        #expect(configuration.registries["docker.io"]?.mirrors == ["mirror.example:5000"])
        #expect(configuration.registries["localhost:5000"] == .init(http: true, ca: ["/a.pem"]))
        #expect(configuration.cluster.name == "farm")
        #expect(configuration.cluster.join == ["a:7946", "b:7946"])
        #expect(configuration.log.format == .json)
        #expect(configuration.worker.entitlements == [.networkHost])
        #expect(
            [configuration.api.tlsCA, configuration.api.tlsCertificate, configuration.api.tlsKey] == [
                "/ca", "/cert", "/key",
            ])
    }

    @Test func `garbage collection is configured as in buildkitd.toml`() throws {
        let text = """
            [worker.oci]
              gc = false
              reservedSpace = "10%"
              minFreeSpace = 5000000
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
        let disk = try LoadedConfiguration(toml: text).configuration.disk
        #expect(!disk.collects && disk.reserved == .percent(10) && disk.minimumFree == .bytes(5_000_000))
        let policies = try #require(disk.policies)
        #expect(policies.map(\.keepDuration) == [172_800_000_000_000, 60_000_000_000])
        #expect(policies.map(\.includesAll) == [false, true] && policies.map(\.filters.count) == [2, 0])
        #expect(policies.map(\.maximum) == [.bytes(512 << 20), nil])
        #expect(policies.map(\.reserved) == [nil, .bytes(1_024_000_000)] && policies[1].minimumFree == .percent(20))
    }

    @Test func `an invalid GC policy is rejected with the reason`() {
        let text = """
            [[worker.oci.gcpolicy]]
            keepDuration = "soon"
            maxUsedSpace = "much"
            """
        let problems = Self.problems { _ = try ConfigurationFile.parse(text, path: "f") }
        #expect(problems.count == 2)
        for part in ["\"soon\" must be a duration", "\"much\" must be a size"] {
            #expect(problems.contains { $0.contains("worker.oci.gcpolicy") && $0.contains(part) }, "\(part)")
        }
    }

    @Test func `all unknown keys in PeerBuild's own tables are reported with their lines`() {
        let text = """
            root = "/data"
            colour = "red"
            [cluster]
              nmae = "x"
            [steps]
              speed = 3
            [scopes.shop]
            """
        let problems = Self.problems { _ = try ConfigurationFile.parse(text, path: "node.toml") }
        #expect(
            Set(problems) == [
                "node.toml:4: cluster.nmae is not a known key",
                "node.toml:6: steps.speed is not a known key",
                "node.toml:7: scopes is not a known key",
            ])
    }

    @Test func `a value of the wrong type is reported with its line`() {
        let problems = Self.problems {
            _ = try ConfigurationFile.parse("[registry.\"r\"]\nhttp = \"yes\"\n", path: "f")
        }
        #expect(problems == ["f:2: registry.r.http: \"yes\" must be true or false"])
    }

    @Test func `invalid TOML is reported with its line`() {
        let problems = Self.problems { _ = try ConfigurationFile.parse("root = \"/x\"\n[cluster\n", path: "f") }
        #expect(problems.count == 1)
        #expect(problems.first?.hasPrefix("f: line 2") == true)
    }

    @Test func `flags override the environment, which overrides the file and the defaults`() throws {
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-config-\(UUID().uuidString).toml"
        defer { try? FileManager.default.removeItem(atPath: file) }
        let text = "root = \"/file\"\n[cluster]\nname = \"file\"\nslots = 1\n[log]\nlevel = \"warn\"\n"
        try Data(text.utf8).write(to: URL(fileURLWithPath: file))
        let command = try NodeCommand.parse(["--config", file, "--root", "/flag"])
        let configuration = try command.load(
            environment: ["PEERBUILD_ROOT": "/env", "PEERBUILD_SLOTS": "2", "PEERBUILD_NODE_NAME": "n"]
        ).configuration
        #expect(configuration.root == "/flag")
        #expect(configuration.worker.slots == 2)
        #expect(configuration.name == "n")
        #expect(configuration.cluster.name == "file")
        #expect(configuration.log.level == .warn)
        #expect(configuration.log.format == .text)
    }

    @Test func `all invalid values are reported together`() throws {
        let command = try NodeCommand.parse([
            "--name", "a b", "--root", "relative", "--addr", "http://x", "--bind", "nowhere", "--join", "x:0",
            "--slots", "4097", "--label", "bare", "--platform", "", "--log-level", "loud", "--tlscert", "/c",
            "--network-mode", "cni", "--network-range", "10.0.0.1/8",
        ])
        let problems = Self.problems { _ = try command.load(environment: [:]) }
        let wrong = ["name", "root", "addr", "bind", "join", "slots", "label", "platform", "log-level", "tlscert"]
        for flag in wrong + ["network-mode", "network-range"] {
            #expect(problems.contains { $0.contains("--\(flag)") }, "\(flag) in \(problems)")
        }
    }

    @Test func `addresses beyond loopback need a cluster key for peers and TLS for clients`() throws {
        let open = try NodeCommand.parse(["--name", "n", "--bind", "0.0.0.0:7946", "--addr", "tcp://0.0.0.0:1234"])
        let problems = Self.problems { _ = try open.load(environment: [:]) }
        #expect(problems.count == 2)
        let plain = try NodeCommand.parse(["--name", "n"]).load(environment: [:])
        #expect(plain.configuration.cluster.bind.description == "127.0.0.1:7946")
        let keyed = try NodeCommand.parse(["--name", "n", "--cluster-key-file", "/k"]).load(environment: [:])
        #expect(keyed.configuration.cluster.bind.description == "0.0.0.0:7946")
        let insecure = try NodeCommand.parse(["--name", "n", "--addr", "tcp://0.0.0.0:1234", "--insecure"])
        #expect(
            try insecure.load(environment: [:]).configuration.api.addresses.map(\.description) == ["tcp://0.0.0.0:1234"]
        )
    }

    @Test func `a mirror's password is dropped with a warning, and a mistyped mirror is refused`() throws {
        func load(_ mirror: String) throws -> LoadedConfiguration {
            try LoadedConfiguration(toml: "registry.'docker.io'.mirrors = ['\(mirror)']")
        }
        let loaded = try load("https://u:marker@m.example/a")
        #expect(EffectiveSettings.text(loaded).contains(#"mirrors = ["https://m.example/a"]"#))
        #expect(loaded.warnings.count == 1 && !loaded.warnings[0].contains("marker"))
        for mirror in ["http:/m.example", "https//m.example", "m.example/a?b", "m.example:x", "ftp://m.example"] {
            #expect(throws: (any Error).self, "\(mirror)") { try load(mirror) }
        }
    }

    @Test func `the output of --check-config is a configuration file with the same settings`() throws {
        let loaded = try LoadedConfiguration(
            toml: """
                [worker.oci]
                labels = { "a.b" = "quote \\" and = sign" }
                maxUsedSpace = "60%"
                gcpolicy = [{ keepDuration = "1h30m", filters = ["type==regular"], maxUsedSpace = "1GB" }]
                [registry."r.example:5000"]
                mirrors = ["m.example"]
                keypair = [{ key = "/k", cert = "/c" }]
                [http-client]
                idle-timeout = "1500ms"
                """)
        let text = EffectiveSettings.text(loaded)
        #expect(text.contains("\nidle-timeout = \"1.5s\"  # f:9: http-client.idle-timeout\n"))
        #expect(text.contains("\ndrain-timeout = \"1m\"  # default\n"))
        #expect(text.contains("\n[registry.\"r.example:5000\"]\nmirrors = [\"m.example\"]\n"))
        let reloaded = try LoadedConfiguration(toml: text)
        #expect(reloaded.effectiveLines == loaded.effectiveLines)
        #expect(reloaded.warnings.isEmpty)
    }

    @Test func `every flag and environment variable sets its own setting`() throws {
        for setting in NodeConfiguration.settings {
            if let variable = setting.variable {
                #expect(SettingValues(environment: [variable: "true"])[setting.property]?.origin == variable)
            }
            guard let flag = setting.flag else { continue }
            let command = try NodeCommand.parse(["--" + flag] + (setting.syntax.kind == .boolean ? [] : ["true"]))
            #expect(command.flags.values[setting.property]?.texts == ["true"], "--\(flag)")
        }
    }

    @Test func `no two settings share a property, flag, variable or key`() {
        let settings = NodeConfiguration.settings
        #expect(Set(settings.map { $0.property as AnyKeyPath }).count == settings.count)
        let names = settings.flatMap {
            [$0.flag.map { "--" + $0 }, $0.variable, $0.key].compactMap(\.self) + $0.aliases
        }
        #expect(Set(names).count == names.count)
    }

    @Test func `duration and size flags use the syntax of buildkitd's file`() throws {
        let flags = ["--name", "n", "--drain-timeout", "1m30s", "--cache-max", "20GB"]
        let configuration = try LoadedConfiguration(flags: flags).configuration
        #expect(configuration.cluster.drainTimeout == .seconds(90))
        #expect(configuration.disk.maximum == .bytes(20 << 30))
    }

    @Test func `a later file replaces the cdi table of an earlier file`() throws {
        let earlier = try ConfigurationFile.parse("cdi.autoAllowed = ['a/b']", path: "earlier")
        let later = try ConfigurationFile.parse("cdi.specDirs = ['/d']", path: "later")
        let devices = try LoadedConfiguration(later.overriding(earlier), hostName: "h").configuration.devices
        #expect(devices == CDISettings(directories: ["/d"]))
    }

    @Test func `the JSON output of status has the documented fields and the node's counters`() throws {
        var member = Peerbuild_V1_Member()
        (member.name, member.address, member.state, member.version) = ("n", "a:1", "alive", "1")
        (member.incarnation, member.slots, member.running, member.loadAgeSeconds) = (1, 2, 1, -1)
        (member.labels, member.platforms, member.cacheKeys, member.cacheBytes) = (["k": "v"], ["linux/amd64"], 3, 4)
        var build = Peerbuild_V1_RunningBuild()
        (build.ref, build.coordinator, build.started) = ("r", "n", "2026-01-01T00:00:00Z")
        (build.vertices, build.completed, build.cached, build.running) = (5, 4, 3, 1)
        (build.scope, build.identity) = ("a/b", "ci")
        var status = Peerbuild_V1_StatusResponse()
        (status.members, status.builds) = ([member], [build])
        let text = try status.json.jsonLine()
        #expect(
            text == #"{"activities":[],"builds":[{"cached":3,"completed":4,"home":"n","identity":"ci","ref":"r","#
                + #""running":1,"scope":"a/b","#
                + #""started":"2026-01-01T00:00:00Z","vertices":5}],"counters":{"bloomHits":0,"bloomHitsDenied":0,"#
                + #""bucket":{},"#
                + #""layerBytesDeduplicated":0,"layerBytesLeftOut":0,"layerBytesPrefetched":0,"layerBytesPulled":0,"#
                + #""layerBytesResumed":0,"layerBytesServed":0,"links":{},"registryBytesPulled":0,"#
                + #""verticesExecuted":0},"gossip":{"keyring":[],"notes":[],"seeds":[],"warnings":[]},"links":[],"#
                + #""members":[{"#
                + #""address":"a:1","alternatives":[],"cacheBytes":4,"cacheKeys":3,"conditions":[],"cpuBusy":0,"#
                + #""diskFree":0,"incarnation":1,"labels":{"k":"v"},"loadAgeSeconds":-1,"memoryFree":0,"name":"n","#
                + #""platforms":["linux/amd64"],"queued":0,"running":1,"slots":2,"state":"alive","version":"1"}],"#
                + #""scopes":[],"unansweredNodes":[]}"#)
    }

    @Test func `dots in the names of counters separate JSON objects`() throws {
        let counters = JSONValue(nesting: ["a.b.c": 1, "a.b.d": 2, "a.e": 3, "f": .max])
        #expect(try counters.jsonLine() == #"{"a":{"b":{"c":1,"d":2},"e":3},"f":18446744073709551615}"#)
    }

    @Test(
        arguments: [("512MB", 512_000_000), ("1GiB", 1_073_741_824), ("7B", 7), ("1.5k", 1_536)] as [(String, Int64)])
    func `size arguments are parsed`(text: String, bytes: Int64) {
        #expect(SizeArgument(argument: text)?.bytes == bytes)
    }

    @Test(arguments: ["", "x", "-1", "1XB"]) func `invalid size arguments are rejected`(text: String) {
        #expect(SizeArgument(argument: text) == nil)
    }

    @Test(arguments: [("90s", 90), ("1h30m", 5_400), ("48h", 172_800)] as [(String, Int64)])
    func `duration arguments are parsed`(text: String, seconds: Int64) {
        #expect(DurationArgument(argument: text)?.nanoseconds == seconds * 1_000_000_000)
    }
}
