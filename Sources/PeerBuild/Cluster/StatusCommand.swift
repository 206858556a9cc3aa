internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Protos

/// `peerbuild status`.
struct StatusCommand: AsyncParsableCommand {
    private static let watchSeconds = 1

    static let configuration = CommandConfiguration(
        commandName: "status", abstract: "Show the cluster's nodes, and the builds of the connected one")

    @OptionGroup var node: ConnectionFlags
    @Flag(help: "Refresh every second until interrupted") var watch = false
    @Option(help: "Format the output") var format = OutputFormat.table

    func run() async throws {
        let choice: ConnectionFlags.Choice = try await node.resolve(learnsNow: true)
        let own: [Finding] = APITLS.diagnoseValidity(certificate: choice.tlsFlags.certificate, authority: nil)
        // A login's certificate is short-lived, and is replaced without anybody's help.
        let warnings: [String] =
            choice.context?.login != nil
            ? []
            : own.filter { $0.status != .ok }.map {
                "your certificate \($0.message); get a new one with `peerbuild cert issue`"
            }
        try await choice.withNode { connection in
            repeat {
                var report = try await connection.call("status") { try await $0.cluster.status(.init(), options: $1) }
                report.gossip.warnings += warnings
                switch format {
                case .json: Terminal.printResult(try report.json.jsonLine())
                case .table: Terminal.printResult((watch ? "\u{1B}[H\u{1B}[2J" : "") + report.table())
                }
                if watch { try await Task.sleep(for: .seconds(Self.watchSeconds)) }
            } while watch
        }
    }
}
