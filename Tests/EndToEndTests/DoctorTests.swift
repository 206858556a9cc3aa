internal import Foundation
internal import RegistryFixtures
internal import Testing

/// `peerbuild doctor` on machines and networks with real faults.
extension EndToEnd {
    @Suite struct Doctor {
        private struct Report: Decodable {
            struct Finding: Decodable { var node, check, status, message, remedy: String }
            var findings: [Finding]
        }

        /// The findings with that status as `NODE CHECK: MESSAGE`; checks the exit status and that each has a remedy.
        private static func lines(_ result: Command.Result, _ status: String = "error") throws -> [String] {
            let report = try? JSONDecoder().decode(Report.self, from: Data(result.output.utf8))
            let findings = try #require(report, "\(result)").findings
            #expect(result.status == (findings.contains { $0.status == "error" } ? 1 : 0))
            #expect(findings.allSatisfy { $0.remedy.isEmpty == ($0.status == "ok") }, "\(findings)")
            return findings.filter { $0.status == status }.map { "\($0.node) \($0.check): \($0.message)" }.sorted()
        }

        private static func expect(_ lines: [String], _ starts: [String]) {
            #expect(lines.count == starts.count && zip(lines, starts).allSatisfy { $0.hasPrefix($1) }, "\(lines)")
        }

        /// A library that sets the wall clock three days ahead; time namespaces shift only the monotonic clocks.
        private static let futureClock = """
            #include <sys/syscall.h>
            #include <sys/time.h>
            #include <time.h>
            #include <unistd.h>
            int clock_gettime(clockid_t clock, struct timespec *now) {
                int result = syscall(SYS_clock_gettime, clock, now);
                if (clock == CLOCK_REALTIME) now->tv_sec += 3 * 86400;
                return result;
            }
            int gettimeofday(struct timeval *now, void *zone) {
                int result = syscall(SYS_gettimeofday, now, zone);
                now->tv_sec += 3 * 86400;
                return result;
            }
            time_t time(time_t *result) {
                struct timespec now;
                clock_gettime(CLOCK_REALTIME, &now);
                return result ? (*result = now.tv_sec) : now.tv_sec;
            }
            """

        private static let json = ["doctor", "--format", "json"]

        @Test func `doctor reports blocked ports with their direction, and a path that drops large packets`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace, namespaces: true)
                let network = try #require(cluster.network)
                func drop(_ match: String, from source: String, at name: String) async throws {
                    let rule = "ip saddr \(try network.address(of: source)) \(match) drop"
                    let chain = "chain in { type filter hook prerouting priority -500; \(rule); }"
                    try await workspace.check(network.command(on: name, ["nft", "table inet broken { \(chain); }"]))
                }
                let healthy = try await cluster["a"].command(Self.json)
                #expect(try Self.lines(healthy) == [])
                #expect(try Self.lines(healthy, "ok").count { $0.contains(" ports: ") } == 12)

                try await drop("tcp dport 7946 tcp flags == syn", from: "c", at: "b")
                try await drop("udp dport 7946", from: "b", at: "c")
                let ports = try Self.lines(await cluster["a"].command(Self.json))
                Self.expect(ports, ["b ports: UDP to c", "c ports: TCP to b"])

                for name in ["b", "c"] {
                    try await workspace.check(network.command(on: name, ["nft", "delete table inet broken"]))
                }
                try await drop("meta l4proto tcp meta length > 1300", from: "a", at: "c")
                try await drop("meta l4proto udp meta length > 1000", from: "c", at: "b")
                let large = try Self.lines(await cluster["a"].command(Self.json))
                Self.expect(large, ["a mtu: TCP with c", "c mtu: UDP to b"])
            }
        }

        @Test func `doctor reports clock skew, an expired certificate, a wrong key and bad seeds`() async throws {
            let tls = try DockerRegistry.certificates()
            defer { try? FileManager.default.removeItem(atPath: tls) }
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "b", "c"], in: workspace)
                let key = try await TestCluster.writeKey(in: workspace)
                let seed = try network.address(of: "a")
                func start(
                    _ name: String, key: String, join: [String], _ environment: [String: String] = [:]
                ) async throws -> TestNode {
                    let node = try TestNode(
                        name, in: workspace, bind: "0.0.0.0:7946", join: join + ["\(seed):7946"], keyFile: key,
                        namespace: network.namespace(of: name),
                        more: [
                            "--tlscacert", tls + "/ca.pem", "--tlscert", tls + "/server.pem", "--tlskey",
                            tls + "/server.key",
                        ],
                        environment: environment)
                    try await node.start()
                    return node
                }
                let node = try await start("a", key: key, join: [])
                // The certificates are valid for two days.
                let library = workspace.path + "/future.so"
                let source = try workspace.write(Self.futureClock, to: "future.c")
                try await workspace.check(["clang", "-shared", "-fPIC", "-o", library, source])
                _ = try await start("b", key: key, join: [], ["LD_PRELOAD": library])
                try await node.waitForMember("b", "alive")
                Self.expect(
                    try Self.lines(await node.command(Self.json)),
                    [
                        "b certificates: \(tls)/ca.pem expired", "b certificates: \(tls)/server.pem expired",
                        "b clock: is 259",
                    ])

                let other = try await TestCluster.writeKey(in: workspace, as: "other")
                let stranger = try await start("c", key: other, join: ["nowhere.invalid:7946", "\(seed):1"])
                Self.expect(
                    try Self.lines(await stranger.command(Self.json)),
                    ["c dns: seed nowhere.invalid", "c key: seed \(seed):7946", "c ports: TCP to seed (\(seed):1)"])
            }
        }

        /// A shell command that breaks the machine, the status of the findings, and the checks that have it.
        private static let defects: [(script: String, status: String, checks: [String])] = [
            ("true", "warning", []),
            ("echo 'nameserver 127.0.0.2' >resolv.conf", "warning", ["dns"]),
            ("mount -t tmpfs -o size=50m none root", "warning", ["disk"]),
            ("mount -t tmpfs -o ro none /sys/fs/cgroup", "error", ["cgroups", "cgroups"]),
            ("mount -t ramfs none root", "error", ["overlayfs"]),
            ("export PEERBUILD_RUNTIME=/bin/false", "error", ["runtime"]),
            (
                "nft 'table inet own { chain f { type filter hook forward priority 0; policy drop; }; }'", "error",
                ["firewall"]
            ),
            ("export PEERBUILD_BIND=127.0.0.1:53", "error", ["ports"]),
            ("echo >key; export PEERBUILD_CLUSTER_KEY_FILE=key", "error", ["key"]),
            ("export PEERBUILD_SLOTS=many", "error", ["configuration"]),
            ("export PEERBUILD_TLSCACERT=no PEERBUILD_TLSCERT=no PEERBUILD_TLSKEY=no", "error", ["certificates"]),
        ]

        @Test func `doctor checks a machine without a node and leaves nothing behind`() async throws {
            try await withWorkspace { workspace in
                for (defect, status, checks) in Self.defects {
                    let script = """
                        cd \(workspace.path); mkdir -p root; mount -t tmpfs none /run; ip link set lo up
                        echo 'nameserver 127.0.0.1' >resolv.conf; mount --bind resolv.conf /etc/resolv.conf
                        dnsmasq --conf-file=/dev/null --pid-file= --user=root --no-resolv --bind-interfaces --listen-address=127.0.0.1
                        \(defect)
                        PEERBUILD_ROOT=$PWD/root \(try TestNode.binary()) doctor --format json
                        """
                    let result = try await workspace.run(
                        ["unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", script],
                        environment: ["PEERBUILD_HOST": "", "BUILDKIT_HOST": ""])
                    let found = try Self.lines(result, status).compactMap {
                        $0.firstMatch(of: #/ (\w+): /#).map { String($0.1) }
                    }
                    #expect(found == checks && result.status == (status == "error" ? 1 : 0), "\(defect): \(result)")
                    #expect(try FileManager.default.contentsOfDirectory(atPath: workspace.path + "/root") == [])
                }
            }
        }
    }
}
