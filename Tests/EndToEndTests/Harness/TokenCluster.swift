internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Nodes on loopback that `peerbuild init --signer` and `peerbuild join` have set up.
final class TokenCluster {
    let workspace: Workspace
    private(set) var nodes: [TestNode] = []
    /// All tokens that were created, for the search of the logs.
    private(set) var tokens: [String] = []
    private var ports: [String: (api: UInt16, http: UInt16)] = [:]

    /// Starts the first signer, and saves a context with its address.
    init(_ name: String, in workspace: Workspace) async throws {
        self.workspace = workspace
        let node = try makeNode(name)
        let config = try workspace.write("grpc.address = [\"\(apiAddress(of: name))\"]", to: name + ".toml")
        try await workspace.check([
            try TestNode.binary(), "init", "--signer", "127.0.0.1", "--root", node.root, "--config", config, "--out",
            node.root + ".ca",
        ])
        try await node.start()
    }

    func apiAddress(of name: String) -> String { "tcp://127.0.0.1:\(ports[name]?.api ?? 0)" }
    func url(of name: String) -> String { "https://127.0.0.1:\(ports[name]?.http ?? 0)" }

    private func makeNode(_ name: String) throws -> TestNode {
        let (api, http) = (try DockerRegistry.freePort(), try DockerRegistry.freePort())
        ports[name] = (api, http)
        let node = try TestNode(
            name, in: workspace, bind: "127.0.0.1:\(try DockerRegistry.freePort())", keyFile: nil,
            more: ["--addr", apiAddress(of: name), "--http", "0.0.0.0:\(http)", "--log-level", "debug"])
        nodes.append(node)
        return node
    }

    func token(at node: TestNode, _ more: [String] = []) async throws -> String {
        let result = try await node.command(["token", "create"] + more)
        try #require(result.status == 0, "\(result)")
        tokens.append(result.output.trimmingCharacters(in: .newlines))
        return tokens[tokens.count - 1]
    }

    /// Runs `peerbuild join` for the root directory of that name.
    func join(_ name: String, with token: String, _ more: [String] = []) async throws -> Command.Result {
        let file = try workspace.write(token + "\n", to: name + ".token")
        return try await workspace.run(
            [try TestNode.binary(), "join", file, "--root", workspace.path + "/" + name] + more)
    }

    /// Joins and starts a node, and waits until it sees `member`.
    @discardableResult
    func add(
        _ name: String, with token: String, seeing member: TestNode, _ more: [String] = []
    ) async throws -> TestNode {
        let result = try await join(name, with: token, more)
        try #require(result.status == 0, "\(result)")
        let node = try makeNode(name)
        try await node.start()
        try await node.waitForMember(member.name, "alive", within: 60)
        try await member.waitForMember(name, "alive", within: 60)
        return node
    }

    /// Runs a command with the saved context.
    func client(_ arguments: [String]) async throws -> Command.Result {
        try await workspace.run([try TestNode.binary()] + arguments)
    }
}
