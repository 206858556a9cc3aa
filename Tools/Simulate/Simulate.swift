import ArgumentParser

/// `scripts/simulate`: runs whole clusters in one process, deterministically from a seed.
@main
struct Simulate: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "simulate", abstract: "Simulate clusters on a virtual clock and network",
        subcommands: [
            GossipCommand.self, CacheMapCommand.self, ChurnCommand.self, BuildsCommand.self, MixedCommand.self,
            GoldenCommand.self,
        ])
}
