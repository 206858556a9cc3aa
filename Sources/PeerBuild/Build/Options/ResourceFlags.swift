internal import ArgumentParser
internal import GoFormats

/// `--resource`, and the legacy flags for single resources.
struct ResourceFlags: ParsableArguments {
    @Option(
        name: .customLong("resource"),
        help: ArgumentHelp(
            "Limit each RUN step (format: NAME=VALUE): memory, memory-swap, cpu-shares, cpu-period, cpu-quota, "
                + "cpuset-cpus or cpuset-mems"))
    var resources: [String] = []
    @Option(name: [.customShort("m"), .long], help: "Shorthand for --resource memory=SIZE, such as 2g") var memory:
        String?
    @Option(help: .hidden) var memorySwap: String?
    @Option(name: [.customShort("c"), .long], help: .hidden) var cpuShares: String?
    @Option(help: .hidden) var cpuPeriod: String?
    @Option(help: .hidden) var cpuQuota: String?
    @Option(help: .hidden) var cpusetCpus: String?
    @Option(help: .hidden) var cpusetMems: String?

    /// Returns the limits as attributes of the Dockerfile frontend.
    func attributes() throws(CommandError) -> [String: String] {
        let single = [
            ("memory", memory), ("memory-swap", memorySwap), ("cpu-shares", cpuShares), ("cpu-period", cpuPeriod),
            ("cpu-quota", cpuQuota), ("cpuset-cpus", cpusetCpus), ("cpuset-mems", cpusetMems),
        ]
        var attributes: [String: String] = [:]
        for text in single.compactMap({ name, value in value.map { "\(name)=\($0)" } }) + resources {
            let (name, value) = try BuildPlan.pair(text, flag: "--resource")
            let parsed: String?
            switch name {
            case "memory-swap" where value == "-1": parsed = value
            case "memory", "memory-swap": parsed = ByteSize.parse(value).map { "\($0)" }
            case "cpu-shares", "cpu-period", "cpu-quota": parsed = Int64(value).map { "\(max(0, $0))" }
            case "cpuset-cpus", "cpuset-mems": parsed = value
            default:
                throw CommandError(
                    usage: "--resource \(text): \(name) is not one of \(single.map(\.0).joined(separator: ", "))")
            }
            guard let parsed else { throw CommandError(usage: "--resource \(text): \(value) is not a valid amount") }
            let isNoLimit = parsed == "0" && !name.hasPrefix("cpuset")
            attributes[name == "memory-swap" ? "memswap" : name.filter { $0 != "-" }] = isNoLimit ? nil : parsed
        }
        return attributes
    }
}
