internal import ArgumentParser
internal import Client
internal import Protos
internal import SwiftProtobuf

/// `peerbuild prune`.
struct PruneCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "prune", abstract: "Remove build cache",
        discussion: "Sizes apply to each node, not to the cluster as a whole.")

    @OptionGroup var options: ConnectionFlags
    @OptionGroup var nodes: NodeSelectionFlags
    @Option(help: "Filter the records, such as type==regular") var filter: [String] = []
    @Flag(help: "Include shared and internal records") var all = false
    @Option(help: "Keep records that were used within this time, such as 48h") var keepDuration: DurationArgument?
    @Option(help: "Remove records until the cache has this size, such as 10GB") var maxUsedSpace: SizeArgument?
    @Option(help: "Always keep this amount of cache") var reservedSpace: SizeArgument?
    @Option(help: "Remove records until the disk has this much free space") var minFreeSpace: SizeArgument?
    @Option(help: "Format the output") var format = OutputFormat.table

    func run() async throws {
        var request = Peerbuild_V1_ClusterPruneRequest()
        request.prune.filter = filter
        request.prune.all = all
        request.prune.keepDuration = keepDuration?.nanoseconds ?? 0
        request.prune.maxUsedSpace = maxUsedSpace?.bytes ?? 0
        request.prune.reservedSpace = reservedSpace?.bytes ?? 0
        request.prune.minFreeSpace = minFreeSpace?.bytes ?? 0
        request.nodes = nodes.node
        request.scope = nodes.scope ?? ""
        let printer = UsagePrinter(format, of: .removed)
        try await printer.show(requestedNodes: nodes.node) {
            try await options.call("prune") { [request] in
                try await $0.cluster.prune(request, options: $1, onResponse: printer.receive)
            }
        }
    }
}
