internal import ArgumentParser
internal import OCI
internal import Daemon
internal import Rootless

/// `peerbuild store`.
struct StoreCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "store", abstract: "Checks and repairs the layers and blobs of a node.",
        subcommands: [VerifyCommand.self])

    /// `peerbuild store verify`.
    struct VerifyCommand: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "verify", abstract: "Hashes every layer and blob again and lists damaged ones.",
            discussion: """
                Exits with 1 if there are any. The node may run meanwhile, except with --repair, which takes damaged \
                layers and blobs out of use. When the node needs the layer, it fetches only the bad parts from a peer; \
                it fetches a whole blob again, from a peer or its registry.
                """)

        @Option(help: "The node's root directory.") var root = NodeConfiguration.defaultRoot
        @Flag(help: "Takes damaged layers and blobs out of use.") var repair = false

        func run() async throws {
            try RootlessNamespace.enter()
            let store = try StoreVerification(root: root, settingAside: repair)
            let damagedBlobs = try verifyBlobs(of: store)
            let damagedLayers = try verifyLayers(of: store)
            if damagedBlobs + damagedLayers > 0 { throw ExitCode(1) }
        }

        /// Prints what is damaged; returns how many blobs are.
        private func verifyBlobs(of store: StoreVerification) throws -> Int {
            var (count, damaged) = (0, 0)
            var bytes: Int64 = 0
            for digest in try store.blobs() {
                guard let blob = try store.verify(blob: digest, settingAside: repair) else { continue }
                count += 1
                bytes += blob.bytes
                guard let damage = blob.damage else { continue }
                damaged += 1
                Terminal.printResult(damage)
            }
            Terminal.printResult("\(count) blobs (\(bytes) bytes), \(damaged) damaged")
            return damaged
        }

        /// Prints what is damaged; returns how many layers are.
        private func verifyLayers(of store: StoreVerification) throws -> Int {
            var (count, damaged) = (0, 0)
            for layer in try store.layers() {
                count += 1
                let lines = try store.verify(layer, settingAside: repair)
                if !lines.isEmpty { damaged += 1 }
                for line in lines { Terminal.printResult(line) }
            }
            Terminal.printResult("\(count) layers, \(damaged) damaged")
            return damaged
        }
    }
}
