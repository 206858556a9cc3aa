internal import ClusterModel

/// The external events of a simulation: arriving builds and faults.
///
/// Its text form is a list of words such as `build:7 kill:2@30`, so that a shrunk script can be passed as an argument.
package struct BuildScript: Hashable, Sendable, CustomStringConvertible {
    /// A fault of one node.
    package enum Fault: String, Sendable, CaseIterable {
        case kill
        /// The node is absent until then.
        case join
        /// A partition of 20 s between the nodes up to this one and the rest.
        case split
        /// All the node's streams break once.
        case reset
        /// Other programs leave the node only 2 GB of disk.
        case fill
        /// The node's link has a tenth of the rate and ten times the latency.
        case slow
        /// The node's container runtime fails every step.
        case refuse
        /// The node refuses the claims of its peers.
        case deaf
        /// The node is drained with a timeout of one minute, and then stops.
        case drain
    }

    package enum Entry: Hashable, Sendable {
        /// The build with this number in the seed's workload.
        case build(Int)
        case fault(Fault, node: Int, second: Int)
    }

    /// Faults start before this second, while the workload still keeps all slots busy.
    private static let faultSecondsMax = 200
    private static let killedPercent = 5

    package var entries: [Entry]

    package init(_ entries: [Entry]) { self.entries = entries }

    /// Creates the standard script: `builds` builds, and 5 % of the nodes killed, with random rounding.
    ///
    /// `hasFaults` adds up to six faults of any kind.
    package init(seed: UInt64, nodes: Int, builds: Int, hasFaults: Bool) {
        var random = SplitMix64(seed: SplitMix64.mix(~seed))
        entries = (0..<builds).map(Entry.build)
        var faults = Array(repeating: Fault.kill, count: (nodes * Self.killedPercent + random.below(100)) / 100)
        if hasFaults { faults += (0...random.below(6)).map { _ in Fault.allCases[random.below(Fault.allCases.count)] } }
        var living = Array(0..<nodes)
        // A small workload ends early, so its faults must come early too.
        let seconds = min(Self.faultSecondsMax, 20 + 30 * builds / nodes)
        for fault in faults where living.count > 1 {
            let place = random.below(living.count)
            let node = [.kill, .join, .drain].contains(fault) ? living.remove(at: place) : living[place]
            entries.append(.fault(fault, node: node, second: random.below(seconds)))
        }
    }

    /// Parses the text form; nil if a word is neither a build nor a fault.
    package init?(_ text: String) {
        entries = []
        for word in text.split(separator: " ") {
            let parts = word.split { $0 == ":" || $0 == "@" }
            let numbers = parts.dropFirst().compactMap { UInt16($0).map(Int.init) }
            guard numbers.count == parts.count - 1 else { return nil }
            if parts[0] == "build", numbers.count == 1 {
                entries.append(.build(numbers[0]))
            } else if let fault = Fault(rawValue: String(parts[0])), numbers.count == 2 {
                entries.append(.fault(fault, node: numbers[0], second: numbers[1]))
            } else {
                return nil
            }
        }
    }

    package var description: String {
        entries.map { entry in
            switch entry {
            case .build(let number): "build:\(number)"
            case .fault(let fault, let node, let second): "\(fault.rawValue):\(node)@\(second)"
            }
        }.joined(separator: " ")
    }

    var builds: [Int] { Set(entries.compactMap { if case .build(let number) = $0 { number } else { nil } }).sorted() }

    /// Returns the faults of the nodes that exist in a cluster of this size.
    func faults(among nodes: Int) -> [(fault: Fault, node: Int, second: Int)] {
        entries.compactMap { entry in
            guard case .fault(let fault, let node, let second) = entry, node < nodes else { return nil }
            return (fault, node, second)
        }
    }
}

extension SplitMix64 {
    /// Returns a number in `0..<end` that does not depend on the version of the standard library.
    mutating func below(_ end: Int) -> Int { Int(next() % UInt64(end)) }
}
