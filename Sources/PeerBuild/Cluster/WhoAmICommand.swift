internal import ArgumentParser
internal import Client
internal import GoFormats
internal import Interfaces
internal import Protos

/// `peerbuild whoami`.
struct WhoAmICommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "whoami", abstract: "Show the client's name, role, scope and limits",
        discussion: "The limits are those of the node that responds. Each holds for its scope and the descendants.")

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Format the output") var format = OutputFormat.table

    func run() async throws {
        let client = try await node.call("whoami") { try await $0.cluster.whoAmI(.init(), options: $1) }
        let expires = client.hasExpires ? Timestamp(seconds: client.expires).rfc3339 : nil
        switch format {
        case .json:
            let limits = client.limits.map {
                JSONValue(["key": $0.key, "values": JSONValue.array($0.values.map { .string($0) }), "scope": $0.scope])
            }
            let report = JSONValue([
                "name": client.name, "role": client.role, "scope": client.scope, "untrusted": client.untrusted,
                "expires": expires.map(JSONValue.string) ?? .null, "limits": JSONValue.array(limits),
            ])
            Terminal.printResult(report.text)
        case .table:
            Terminal.printResult(
                TextTable.fields([
                    ("Name", client.name), ("Role", client.role),
                    ("Scope", client.scope + (client.untrusted ? " (untrusted)" : "")), ("Expires", expires ?? "never"),
                ]))
            guard !client.limits.isEmpty else { return }
            let rows = client.limits.map {
                [$0.key, $0.values.isEmpty ? "none" : $0.values.map(Self.rounded).joined(separator: ", "), $0.scope]
            }
            Terminal.printResult("\n" + TextTable.format(["LIMIT", "VALUE", "SCOPE"], rows))
        }
    }

    /// Shortens a size in bytes, such as a part of the disk.
    private static func rounded(_ value: String) -> String {
        value.hasSuffix("B") ? Int64(value.dropLast()).map { ByteSize.format($0) } ?? value : value
    }
}
