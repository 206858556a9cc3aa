internal import Foundation

/// A CA, a node certificate for `localhost` and a client certificate, created by the example's script.
struct TestCertificates: Sendable {
    /// The path of `examples/deploy`.
    static let examples = URL(filePath: #filePath).appending(path: "../../../../examples/deploy").standardized.path

    /// Has the directories `node` and `client`.
    let directory: String

    static func make(_ name: String, in workspace: Workspace) async throws -> TestCertificates {
        let directory = workspace.path + "/" + name
        try await workspace.check([examples + "/make-certificates", directory, "localhost"])
        return TestCertificates(directory: directory)
    }

    /// The flags of a node that serves its API and its HTTP port on all addresses.
    var nodeFlags: [String] { ["--addr", "tcp://0.0.0.0:1234", "--http", "0.0.0.0:7980"] + flags(of: "node") }

    /// The flags of a client of `localhost`.
    var clientFlags: [String] { ["--addr", "tcp://localhost:1234"] + flags(of: "client") }

    /// The arguments of curl for a path of the HTTP port at `localhost`; it fails unless the status is 200.
    func curl(_ path: String) -> [String] {
        let files = directory + "/client/"
        return [
            "curl", "-sSf", "-m", "20", "--noproxy", "*", "--cacert", files + "ca.crt", "--cert", files + "tls.crt",
            "--key", files + "tls.key", "https://localhost:7980" + path,
        ]
    }

    func flags(of role: String) -> [String] {
        let files = "\(directory)/\(role)/"
        return ["--tlscacert", files + "ca.crt", "--tlscert", files + "tls.crt", "--tlskey", files + "tls.key"]
    }
}
