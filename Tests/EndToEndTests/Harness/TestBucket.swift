internal import Foundation
internal import HTTP
internal import OCI
internal import RegistryFixtures
internal import RemoteCache

/// A real S3 server with one bucket, and the clusters that use it.
final class TestBucket: @unchecked Sendable {  // Used by one test, which runs its parts in order.
    enum Server: String {
        case minio, garage

        var executable: String? { ProcessInfo.processInfo.environment["PEERBUILD_TEST_" + rawValue.uppercased()] }
    }

    /// Garage demands this form.
    private static let (user, password) = ("GK" + String(repeating: "0", count: 24), String(repeating: "1", count: 64))
    private static let prefix = "ci/"

    let workspace: Workspace
    let keyFile: String
    /// Configures a node for the bucket.
    let environment: [String: String]
    private let client: S3Client
    private let command: [String]
    private(set) var process: Command?
    private var clusters: [(cluster: TestCluster?, workspace: Workspace)] = []

    /// Runs a test with an empty bucket, and removes its clusters however it ends.
    static func with(_ server: Server = .minio, _ body: (TestBucket) async throws -> Void) async throws {
        try await withWorkspace { workspace in
            let bucket = try await TestBucket(server, in: workspace)
            var failure: (any Error)?
            do { try await body(bucket) } catch { failure = error }
            for (cluster, workspace) in bucket.clusters {
                for node in cluster?.nodes ?? [] { node.send(SIGKILL) }
                await workspace.remove()
            }
            if let failure { throw failure }
        }
    }

    private init(_ server: Server, in workspace: Workspace) async throws {
        guard let program = server.executable else {
            throw HarnessFailure("set PEERBUILD_TEST_\(server.rawValue.uppercased())")
        }
        let address = "127.0.0.1:\(try DockerRegistry.freePort())"
        self.workspace = workspace
        keyFile = try await TestCluster.writeKey(in: workspace, as: "bucket-key")
        environment = [
            "PEERBUILD_CACHE_BUCKET": "s3://cache/" + Self.prefix, "PEERBUILD_CACHE_BUCKET_KEY_FILE": keyFile,
            "AWS_ENDPOINT_URL": "http://" + address, "AWS_ACCESS_KEY_ID": Self.user,
            "AWS_SECRET_ACCESS_KEY": Self.password,
            "AWS_REGION": "us-east-1", "PEERBUILD_CACHE_BUCKET_SYNC_INTERVAL": "1s",
        ]
        client = S3Client(
            try S3Options(bucket: "cache", region: nil, endpoint: nil, environment: environment), limits: HTTPLimits(),
            environment: environment)
        guard server == .garage else {
            command = [program, "server", "--address", address, workspace.path + "/data"]
            try launch()
            try await eventually("MinIO creates the bucket") {
                (try? await client.put("", HTTPBody([]), digest: Digest.of([]))) != nil
            }
            return
        }
        let configuration = """
            metadata_dir = "\(workspace.path)/metadata"
            data_dir = "\(workspace.path)/data"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "127.0.0.1:\(try DockerRegistry.freePort())"
            rpc_secret = "\(Self.password)"
            [s3_api]
            s3_region = "us-east-1"
            api_bind_addr = "\(address)"
            """
        let garage = [program, "-c", try workspace.write(configuration, to: "garage.toml")]
        command = garage + ["server"]
        try launch()
        try await eventually("Garage listens", state: { process?.errors ?? "" }) {
            try await workspace.run(garage + ["status"]).status == 0
        }
        let node = try await workspace.check(garage + ["node", "id", "-q"]).prefix(16)
        for line in [
            "layout assign -z test -c 1G \(node)", "layout apply --version 1", "bucket create cache",
            "key import --yes \(Self.user) \(Self.password)", "bucket allow --read --write cache --key \(Self.user)",
        ] {
            try await workspace.check(garage + line.split(separator: " ").map(String.init))
        }
    }

    private func launch() throws {
        process = try workspace.start(
            command,
            environment: [
                "HOME": workspace.path, "MINIO_ROOT_USER": Self.user, "MINIO_ROOT_PASSWORD": Self.password,
                "MINIO_BROWSER": "off",
                "MINIO_UPDATE": "off",
            ])
    }

    /// Runs `body` while the server is killed.
    func withOutage(_ body: () async throws -> Void) async throws {
        process?.send(SIGKILL)
        _ = try await process?.end()
        try await body()
        try launch()
        try await eventually("the server is back") { (try? await objects()) != nil }
    }

    // MARK: Objects

    func objects() async throws -> [S3Client.Object] { try await client.list(Self.prefix, countMax: 100_000) }

    func read(_ object: S3Client.Object) async throws -> [UInt8] {
        try await client.read(Self.prefix + object.name, range: 0..<object.bytes) ?? []
    }

    /// Replaces an object, or deletes it if `bytes` is nil.
    func write(_ bytes: [UInt8]?, to name: String) async throws {
        guard let bytes else { return try await client.delete(Self.prefix + name) }
        try await client.put(Self.prefix + name, HTTPBody(bytes), digest: Digest.of(bytes))
    }

    // MARK: Nodes

    /// Starts nodes with empty disks and a new cluster key.
    func cluster(
        _ names: [String] = ["a"], more: [String] = [], environment changed: [String: String] = [:]
    ) async throws -> TestCluster {
        let own = try Workspace()
        clusters.append((nil, own))
        let cluster = try await TestCluster.start(
            names, in: own, more: more, environment: environment.merging(changed) { $1 })
        clusters[clusters.count - 1].cluster = cluster
        return cluster
    }

    /// Kills all nodes, and deletes their disks.
    func lose(_ cluster: TestCluster) async {
        for node in cluster.nodes { node.send(SIGKILL) }
        guard let index = clusters.firstIndex(where: { $0.cluster === cluster }) else { return }
        await clusters.remove(at: index).workspace.remove()
    }

    /// Waits until the nodes have read the bucket's present index.
    func refresh(_ cluster: TestCluster) async throws {
        for node in cluster.nodes {
            try await eventually("\(node.name) reads the bucket", state: { node.log }) {
                try await node.command(["du", "--node", "bucket"]).status == 0
            }
        }
    }

    /// Drains the nodes to the bucket, and returns them to service.
    func flush(_ cluster: TestCluster) async throws {
        for node in cluster.nodes {
            let result = try await node.command(["drain", "--timeout", "100s", node.name], within: 120)
            guard result.status == 0, (result.output + result.errors).contains("the bucket has") else {
                throw HarnessFailure("drain: \(result)\n\(node.log)")
            }
        }
        for node in cluster.nodes { _ = try await node.command(["uncordon", node.name]) }
    }
}
