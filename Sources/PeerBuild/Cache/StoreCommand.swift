internal import ArgumentParser
internal import Daemon
internal import OCI
internal import Rootless

/// `peerbuild store`.
struct StoreCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "store", abstract: "Manage a node's stored layers and blobs",
        subcommands: [VerifyCommand.self])

    /// `peerbuild store verify`.
    struct VerifyCommand: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "verify", abstract: "Verify all layers and blobs, and list corrupt ones",
            discussion: """
                Exits with 1 if anything is corrupt. The node may be running, except with --repair. After a repair, the \
                node fetches the corrupt parts of a layer from a peer, and a corrupt blob from a peer or its registry.
                """)

        @Option(help: "Root directory of the node (default: that of `peerbuild node`)") var root: String?
        @Flag(help: "Quarantine corrupt layers and blobs") var repair = false

        func run() async throws {
            try RootlessNamespace.enter()
            let store = try StoreVerification(root: root ?? LoadedConfiguration.defaultRoot, quarantining: repair)
            let damagedBlobs = try verifyBlobs(of: store)
            let damagedLayers = try verifyLayers(of: store)
            if damagedBlobs + damagedLayers > 0 { throw ExitCode(1) }
        }

        /// Prints the corrupt blobs and returns their number.
        private func verifyBlobs(of store: StoreVerification) throws -> Int {
            var (count, damaged) = (0, 0)
            var bytes: Int64 = 0
            for digest in try store.blobs() {
                guard let blob = try store.verify(blob: digest, quarantining: repair) else { continue }
                count += 1
                bytes += blob.bytes
                guard let damage = blob.damage else { continue }
                damaged += 1
                Terminal.printResult(damage)
            }
            Terminal.printResult("\(count) blobs (\(bytes) bytes), \(damaged) damaged")
            return damaged
        }

        /// Prints the corrupt layers and returns their number.
        private func verifyLayers(of store: StoreVerification) throws -> Int {
            let layers = try store.layers()
            var damaged: [Digest] = []
            for layer in layers {
                let lines = try store.verify(layer)
                if !lines.isEmpty { damaged.append(layer) }
                for line in lines { Terminal.printResult(line) }
            }
            for layer in damaged where repair { try store.quarantine(layer) }
            Terminal.printResult("\(layers.count) layers, \(damaged.count) damaged")
            return damaged.count
        }
    }
}
