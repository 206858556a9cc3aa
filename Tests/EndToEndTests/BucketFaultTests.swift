internal import Foundation
internal import RegistryFixtures
internal import RemoteCache
internal import Testing

extension EndToEnd {
    /// A faulty bucket fails no build, and shows as a condition.
    @Suite(.enabled(if: TestBucket.Server.minio.executable != nil, "set PEERBUILD_TEST_MINIO")) struct BucketFaults {
        private func expect(_ condition: String, at node: TestNode) async throws {
            try await eventually(condition, state: { node.log }) {
                try await node.status().conditions(of: node.name).contains(condition)
            }
        }

        @Test(arguments: ["deleted mount", "altered layer", "truncated layer", "altered index"])
        func `a damaged object is a miss and is replaced`(_ fault: String) async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                let first = try await project.run()
                let size: Int64 = fault.hasSuffix("mount") ? 1_000_000 : 3_000_000
                for object in try await bucket.objects()
                where fault.hasSuffix("index")
                    ? object.name.hasPrefix("index/") : (size..<size + 20_000).contains(object.bytes)
                {
                    var bytes = try await bucket.read(object)
                    if fault.hasPrefix("altered") { bytes[bytes.count / 2] ^= 1 } else { bytes.removeLast(100) }
                    try await bucket.write(fault.hasPrefix("deleted") ? nil : bytes, to: object.name)
                }
                let cluster = try await bucket.cluster()
                let second = try await project.build(at: cluster["a"], commit: 1)
                #expect(second.layer != first.layer)
                try await expect("bucket-damaged", at: cluster["a"])
                try await bucket.flush(cluster)
                #expect(try await project.run(commit: 2).layer == second.layer)
            }
        }

        @Test func `a node with a wrong key, wrong credentials or an older format changes nothing`() async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                let first = try await project.run()
                for (condition, environment) in [
                    (
                        "bucket-wrong-key",
                        ["PEERBUILD_CACHE_BUCKET_KEY_FILE": try await TestCluster.writeKey(in: bucket.workspace)]
                    ),
                    ("bucket-denied", ["AWS_SECRET_ACCESS_KEY": "expired"]), ("bucket-newer-format", [:]),
                ] {
                    if environment.isEmpty { try await bucket.write([0], to: "index/3-later") }
                    let (before, node) = (
                        try await bucket.objects(), try await bucket.cluster(environment: environment)["a"]
                    )
                    #expect(try await node.apply("steps.cache-ttl = \"9h\"", in: bucket.workspace).status == 0)
                    #expect(try await project.build(at: node).layer != first.layer)
                    try await expect(condition, at: node)
                    #expect(try await node.command(["doctor"]).status == 1)
                    try await node.stop()
                    #expect(try await bucket.objects() == before)
                }
            }
        }

        @Test(arguments: [(403, "bucket-unwritable"), (507, "bucket-unwritable"), (503, "bucket-unreachable")])
        func `refused writes leave a backlog`(_ status: Int, _ condition: String) async throws {
            let server = try await LoopbackHTTPServer.start {
                $0.method == "GET"
                    ? .init(200, body: Array("<ListBucketResult></ListBucketResult>".utf8))
                    : .init(status)
            }
            try await TestBucket.with { bucket in
                let node = try await bucket.cluster(environment: ["AWS_ENDPOINT_URL": "http://" + server.host])["a"]
                try await BucketProject(bucket).build(at: node)
                try await expect(condition, at: node)
                #expect(try await node.status().counters.bucket?.backlog ?? 0 > 0)
                #expect(try await node.command(["drain", "--timeout", "60s", "a"]).status == 1)
            }
            try await server.stop()
        }

        @Test func `a node uses nothing from a frozen bucket, and stores its removals afterwards`() async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                let (first, other) = (try await project.run(), try await bucket.cluster()["a"])
                #expect(try await project.build(at: other) == first)
                let node = try await bucket.cluster(more: ["--cache-bucket-max-staleness", "3s"])["a"]
                bucket.process?.send(SIGSTOP)
                try await expect("bucket-unreachable", at: node)
                #expect(try await project.build(at: node).layer != first.layer)
                let refreshed = try await node.mustBuild(project.context(commit: 0), base: project.base, ["--no-cache"])
                #expect(refreshed.errors.contains("may come back"), "\(refreshed)")
                for command in [["cache", "revoke", "--since", "1h"], ["cert", "revoke", "intruder"]] {
                    let result = try await node.command(command)
                    #expect(result.status == 1 && result.errors.contains("bucket"), "\(result)")
                }
                bucket.process?.send(SIGCONT)
                try await eventually("the other cluster has the removals") {
                    try await other.command(["cert", "revoke", "--list"]).output.contains("intruder")
                }
                #expect(try await project.build(at: other).layer != first.layer)
            }
        }
    }
}
