package import ClusterModel
package import Interfaces
package import Logging
internal import SwiftProtobuf
package import Wire

/// Resolves the configured seeds, and remembers their last addresses and errors.
package actor SeedResolver {
    private struct Entry {
        let name: String
        var addresses: [PeerAddress] = []
        var error: String?
    }

    private let links: PeerLinks
    private let logger: Logger
    private var entries: [Entry]
    /// Limits warnings to one per name and minute.
    private var causes = RateLimitedLog<String>()
    /// The number of failed lookups.
    package private(set) var failures: UInt64 = 0

    /// Takes the seeds as configured, `HOST:PORT` or a DNS name; `lookUp` validates them.
    package init(seeds: [String], links: PeerLinks, logger: Logger) {
        self.links = links
        self.logger = logger
        entries = seeds.map { Entry(name: $0) }
    }

    /// The nodes that multicast DNS has currently discovered.
    private var onLink: [PeerAddress]?

    /// Replaces the addresses that multicast DNS has discovered.
    package func setDiscovered(_ addresses: [PeerAddress]) { onLink = addresses }

    /// Resolves all seeds again; one that fails is omitted until the next call.
    package func lookUp() async -> [PeerAddress] {
        for index in entries.indices {
            let name = entries[index].name
            guard let seed = SeedName(name) else {
                failed(index, "it is neither HOST:PORT nor a DNS name")
                continue
            }
            do {
                entries[index].addresses = try await links.resolve(seed)
                if entries[index].error != nil { logger.info("seed \(name) resolves again") }
                entries[index].error = nil
            } catch {
                failed(index, "\(error)")
            }
        }
        return entries.flatMap(\.addresses) + (onLink ?? [])
    }

    private func failed(_ index: Int, _ reason: String) {
        entries[index].error = reason
        entries[index].addresses = []
        failures += 1
        guard causes.due(entries[index].name, at: .now) != nil else { return }
        logger.warning("seed \(entries[index].name): \(reason); retrying until it resolves")
    }

    /// The seeds' addresses from the last lookup.
    package var addresses: [PeerAddress] { entries.flatMap(\.addresses) }

    package var views: [SeedView] {
        let discovered = onLink.map { [Entry(name: "mdns", addresses: $0)] } ?? []
        return (entries + discovered).map { entry in
            .with {
                $0.name = entry.name
                $0.addresses = entry.addresses.map(\.description)
                $0.error = entry.error ?? ""
            }
        }
    }
}
