internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import Protos
internal import Sodium
internal import SwiftProtobuf

/// `peerbuild keys`.
struct KeysCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "keys", abstract: "Manage cluster keys",
        discussion: """
            A command returns when all live nodes have the change. `keys rotate` replaces all keys in one command; \
            install, use and remove are its steps.
            """,
        subcommands: [List.self, Install.self, Use.self, Remove.self, Rotate.self], defaultSubcommand: List.self)

    struct List: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "list", abstract: "List the keys of a node", aliases: ["ls"])

        @OptionGroup var flags: Flags

        func run() async throws { try await flags.run(.list) }
    }

    struct Install: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "install", abstract: "Install a new key on all nodes, for decryption only",
            discussion:
                "The key is read from a file or standard input, because other users can see command lines.")

        @OptionGroup var flags: Flags
        @Argument(help: "File with one key from `peerbuild keygen`, or - for standard input") var file: String

        func run() async throws { try await flags.run(.install, key: try Self.key(in: file)) }

        /// The maximum size of the file: one key and some blank lines.
        private static let bytesMax = 4_096

        static func key(in file: String) throws -> String {
            guard let handle = file == "-" ? FileHandle.standardInput : FileHandle(forReadingAtPath: file) else {
                throw ValidationError("\(file) cannot be read")
            }
            let data = try handle.read(upToCount: bytesMax) ?? Data()
            let lines = try TextFile.lines(of: Array(data), named: file).map {
                $0.trimmingCharacters(in: .whitespaces)
            }.filter { !$0.isEmpty && !$0.hasPrefix("#") }
            guard lines.count == 1 else {
                throw ValidationError("\(file) holds \(lines.count) keys; expected one key from `peerbuild keygen`")
            }
            return lines[0]
        }
    }

    struct Use: AsyncParsableCommand {
        static let configuration = CommandConfiguration(commandName: "use", abstract: "Encrypt with an installed key")

        @OptionGroup var flags: Flags
        @Argument(help: "Prefix of the key's fingerprint") var key: String

        func run() async throws { try await flags.run(.use, key: key) }
    }

    struct Remove: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "remove",
            abstract: "Retire a key; it admits former members during its grace period (--key-grace)")

        @OptionGroup var flags: Flags
        @Argument(help: "Prefix of the key's fingerprint") var key: String

        func run() async throws { try await flags.run(.remove, key: key) }
    }

    struct Rotate: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "rotate",
            abstract: "Install and use a new key on all nodes, and retire the other keys")

        @OptionGroup var flags: Flags
        @OptionGroup var keyFile: NewKeyFile

        func run() async throws { try await keyFile.withKey { try await flags.run(.rotate, key: $0) } }
    }

    /// The flags that all subcommands have.
    struct Flags: ParsableArguments {
        /// Long, because the response arrives only when all members have the change.
        private static let timeout = Duration.seconds(120)

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Format the output") var format = OutputFormat.table

        /// Performs the action and prints the resulting keys.
        func run(_ action: Peerbuild_V1_KeysRequest.Action, key: String = "") async throws {
            let request = Peerbuild_V1_KeysRequest.with {
                $0.action = action
                $0.key = key
            }
            let keys = try await node.call("keys", timeout: Self.timeout) {
                try await $0.cluster.keys(request, options: $1).keys
            }
            switch format {
            case .json: Terminal.printResult(try keys.map(\.json).jsonLine())
            case .table:
                let rows = keys.map { [$0.fingerprint, $0.state, "\($0.generation)", $0.retiredUntil] }
                Terminal.printResult(TextTable.format(["KEY", "STATE", "GENERATION", "ACCEPTED UNTIL"], rows))
            }
        }
    }
}
