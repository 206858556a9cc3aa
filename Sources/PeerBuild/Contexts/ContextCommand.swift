internal import ArgumentParser
internal import Foundation
internal import GRPCTransport
internal import GoFormats

/// `peerbuild context`.
struct ContextCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "context", abstract: "List and select the saved clusters",
        discussion: """
            `peerbuild login`, `init` and `connect` save a context in ~/.config/peerbuild/contexts, or in \
            $PEERBUILD_CONTEXT_DIR, and make it the current one. The context `default` is the local node.
            """, subcommands: [List.self, Use.self, Remove.self], defaultSubcommand: List.self)

    struct List: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "ls", abstract: "List the contexts; * marks the current one", aliases: ["list"])

        func run() throws {
            let store = ContextStore()
            let rows = ([ClientContext.defaultName] + store.names).map { name in
                let context = try? store.read(name)
                let expiry = context?.certificate.map(CertificateAuthority.expiry) ?? 0
                return [
                    name + (name == store.current ? " *" : ""),
                    context?.addresses.joined(separator: ",")
                        ?? (name == ClientContext.defaultName ? "local node" : "damaged"),
                    context?.certificate.flatMap { CertificateAuthority.names(in: $0).common } ?? "",
                    expiry == 0 ? "" : Timestamp(seconds: Int64(expiry)).rfc3339,
                ]
            }
            Terminal.printResult(
                TextTable.format(
                    ["NAME", "ADDRESSES", "IDENTITY", "EXPIRES"], rows,
                    overflowing: [.below("ADDRESSES"), .below("IDENTITY")]))
        }
    }

    struct Use: ParsableCommand {
        static let configuration = CommandConfiguration(commandName: "use", abstract: "Select the current context")

        @Argument(help: "Name of the context") var name: String

        func run() throws {
            try ContextStore().use(name)
            Terminal.printError("peerbuild now uses the context \(name). To switch buildx, run `peerbuild connect`.")
            for variable in [ConnectionFlags.contextVariable, "PEERBUILD_HOST", "BUILDKIT_HOST"]
            where ProcessInfo.processInfo.environment[variable]?.isEmpty == false {
                Terminal.printError("warning: $\(variable) overrides the context; unset it")
            }
        }
    }

    struct Remove: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "rm", abstract: "Remove a context, and end its login on this machine", aliases: ["remove"])

        @Argument(help: "Name of the context") var name: String

        func run() throws { try ContextStore().remove(name) }
    }
}
