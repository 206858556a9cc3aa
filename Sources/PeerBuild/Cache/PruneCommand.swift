internal import ArgumentParser
internal import Client
internal import Protos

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
        var request = Moby_Buildkit_V1_PruneRequest()
        request.filter = filter
        request.all = all
        request.keepDuration = keepDuration?.nanoseconds ?? 0
        request.maxUsedSpace = maxUsedSpace?.bytes ?? 0
        request.reservedSpace = reservedSpace?.bytes ?? 0
        request.minFreeSpace = minFreeSpace?.bytes ?? 0
        let names = nodes.node
        let printer = UsagePrinter(format, of: .removed)
        try await printer.show(requestedNodes: names) { [request] onEvent in
            try await options.withNode { try await $0.prune(request, at: names, onEvent: onEvent) }
        }
    }
}
