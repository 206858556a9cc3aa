internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `peerbuild image token`.
struct ImageTokenCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "token", abstract: "Print a short-lived password for pulls of saved images",
        discussion: "Pass it to `docker login --password-stdin`, with any user name.")

    enum Format: String, ExpressibleByArgument, CaseIterable { case text, json, kubernetes }

    private static let username = "peerbuild"

    @OptionGroup var selection: ImageCommand.Selection
    @Option(help: ArgumentHelp("Allow only this repository, such as team/app; repeatable", valueName: "name"))
    var repository: [String] = []
    @Option(help: ArgumentHelp("Lifetime of the token, at most 24h", valueName: "duration"))
    var ttl = "1h"
    @Option(help: "Format the output; kubernetes prints a Secret for imagePullSecrets") var format = Format.text
    @Option(help: "Name of the Secret (default: peerbuild-pull)") var name: String?
    @Option(
        help: ArgumentHelp(
            "Registry that the Secret applies to; repeatable (default: the cluster's registry names)",
            valueName: "host[:port]"))
    var registry: [String] = []

    private struct Secret: Encodable {
        let apiVersion = "v1"
        let kind = "Secret"
        let type = "kubernetes.io/dockerconfigjson"
        let metadata: [String: String]
        /// JSON encodes the values in base64, as Kubernetes expects.
        let data: [String: Data]
    }

    func validate() throws {
        guard format == .kubernetes || (name == nil && registry.isEmpty) else {
            throw ValidationError("--name and --registry apply only to --format kubernetes")
        }
    }

    func run() async throws {
        var request = try Peerbuild_V1_IssueTokenRequest(scope: selection.scope, ttl: ttl)
        request.repositories = repository
        let issued = try await selection.node.call("image token") { [request] in
            try await $0.cluster.issueToken(request, options: $1)
        }
        let expires = Timestamp(seconds: issued.expires).rfc3339
        if issued.shortened {
            Terminal.printError("warning: the token expires at \(expires), with the client's certificate")
        }
        if !issued.required, issued.scope != "/" || !repository.isEmpty {
            Terminal.printError(
                "warning: the node requires no client certificates, so it asks its own clients for no password; "
                    + "most then send none, and see all images of the root scope")
        }
        switch format {
        case .text: Terminal.printResult(issued.token)
        case .json:
            let report: JSONValue = JSONValue([
                "token": issued.token, "username": Self.username, "scope": issued.scope, "repositories": repository,
                "expires": expires, "registries": issued.registries,
            ])
            Terminal.printResult(try report.jsonLine())
        case .kubernetes:
            let hosts = registry.isEmpty ? issued.registries : registry
            Terminal.printResult(try secret(of: issued.token, for: hosts).jsonLine())
        }
    }

    private func secret(of token: String, for hosts: [String]) throws -> Secret {
        guard !hosts.isEmpty else {
            throw CommandError("the node has neither a --registry-name nor an HTTP port; name a host with --registry")
        }
        let credentials = ["username": Self.username, "password": token]
        let config = ["auths": Dictionary(hosts.map { ($0, credentials) }) { first, _ in first }]
        return Secret(
            metadata: ["name": name ?? "peerbuild-pull"], data: [".dockerconfigjson": Data(try config.jsonLine().utf8)])
    }
}

extension Peerbuild_V1_IssueTokenRequest {
    /// Takes the values of `--scope` and `--ttl`.
    init(scope: String?, ttl: String) throws {
        guard let lifetime = GoDuration.parse(ttl) else {
            throw CommandError(usage: "--ttl: \"\(ttl)\" must be a duration, such as 10m or 8h")
        }
        self.init()
        self.scope = scope ?? ""
        ttlSeconds = lifetime.components.seconds
    }
}
