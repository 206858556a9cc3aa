internal import ArgumentParser
internal import Client
internal import GoFormats
internal import Protos
internal import GarbageCollection

/// `peerbuild du`.
struct DiskUsageCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "du", abstract: "Lists the build cache of all nodes, and its size on each.")

    @OptionGroup var options: NodeOptions
    @OptionGroup var nodes: CacheNodes
    @Option(help: "Only records that match, such as type==regular.") var filter: [String] = []
    @Option(help: "table or json.") var format = StatusCommand.Format.table

    func run() async throws {
        let (names, filter) = (nodes.node, filter)
        let printer = UsagePrinter(format, of: .kept)
        try await printer.show(askedFor: names) { tell in
            try await options.withNode { try await $0.diskUsage(at: names, filter: filter, tell: tell) }
        }
    }
}

/// `peerbuild prune`.
struct PruneCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "prune", abstract: "Removes build cache from all nodes.",
        discussion: "Sizes are those of each node, not of the cluster.")

    @OptionGroup var options: NodeOptions
    @OptionGroup var nodes: CacheNodes
    @Option(help: "Only records that match, such as type==regular.") var filter: [String] = []
    @Flag(help: "Includes shared and internal records.") var all = false
    @Option(help: "Keeps records used within this time, such as 48h.") var keepDuration: DurationArgument?
    @Option(help: "Removes records until the cache has this size, such as 10GB.") var maxUsedSpace: SizeArgument?
    @Option(help: "Space that the cache may always use.") var reservedSpace: SizeArgument?
    @Option(help: "Free disk space to reach.") var minFreeSpace: SizeArgument?
    @Option(help: "table or json.") var format = StatusCommand.Format.table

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
        try await printer.show(askedFor: names) { [request] tell in
            try await options.withNode { try await $0.prune(request, at: names, tell: tell) }
        }
    }
}

/// Whose cache a command is about.
struct CacheNodes: ParsableArguments {
    @Option(help: "Only this node, by its name in the cluster; repeatable. All nodes by default.") var node: [String] =
        []
}

/// Bytes as users write them: `512MB`, `10GiB`, `1024`.
struct SizeArgument: ExpressibleByArgument, Hashable {
    let bytes: Int64

    init?(argument: String) {
        guard let bytes = ByteSize.parse(argument, units: .decimal) else { return nil }
        self.bytes = bytes
    }
}

extension DiskSpace {
    static let expected = "must be a size such as 20GB, or a share of the disk such as 60%"

    /// Reads a size, or a share of the disk in whole per cent.
    init?(argument: String) {
        if argument.hasSuffix("%") {
            guard let share = Int64(argument.dropLast()), (0...100).contains(share) else { return nil }
            self = .percent(share)
        } else {
            guard let size = SizeArgument(argument: argument) else { return nil }
            self = .bytes(size.bytes)
        }
    }
}

/// A span of time as Go writes it: `90s`, `48h`, `1h30m`.
struct DurationArgument: ExpressibleByArgument, Hashable {
    let nanoseconds: Int64

    init?(argument: String) {
        guard let duration = GoDuration.parse(argument) else { return nil }
        nanoseconds = Int64(duration.attoseconds / 1_000_000_000)
    }
}
