internal import ClusterModel

/// All that happens to a simulated cluster from outside: the builds that come, and faults.
///
/// As text it is words such as `build:7 kill:2@30`, so that a run that was cut down can be given as an argument.
package struct BuildScript: Hashable, Sendable, CustomStringConvertible {
    /// Something that happens to one node.
    package enum Fault: String, Sendable, CaseIterable {
        case kill
        /// The node is not there before.
        case join
        /// For 20 s the nodes up to this one reach only each other.
        case split
        /// All its streams break once.
        case reset
        /// Other programs leave it 2 GB of its disk.
        case fill
        /// Its link has a tenth of the rate and ten times the delay.
        case slow
        /// It fails each step, by its own fault.
        case refuse
        /// It does not answer the claims of others.
        case deaf
        /// It is drained within a minute, and stops.
        case drain
    }

    package enum Entry: Hashable, Sendable {
        /// The build of that number in the seed's workload.
        case build(Int)
        case fault(Fault, node: Int, second: Int)
    }

    /// Faults begin before this second: the workload keeps all slots busy for longer.
    private static let faultSecondsMax = 200
    private static let killedPercent = 5

    package var entries: [Entry]

    package init(_ entries: [Entry]) { self.entries = entries }

    /// The fixed workload: so many builds, and 5 % of the nodes killed, on average where that is no whole number.
    ///
    /// With `hasFaults` up to six faults of any kind come on top.
    package init(seed: UInt64, nodes: Int, builds: Int, hasFaults: Bool) {
        var random = SplitMix64(seed: SplitMix64.mix(~seed))
        entries = (0..<builds).map(Entry.build)
        var faults = Array(repeating: Fault.kill, count: (nodes * Self.killedPercent + random.below(100)) / 100)
        if hasFaults { faults += (0...random.below(6)).map { _ in Fault.allCases[random.below(Fault.allCases.count)] } }
        var living = Array(0..<nodes)
        // Few builds are soon over.
        let seconds = min(Self.faultSecondsMax, 20 + 30 * builds / nodes)
        for fault in faults where living.count > 1 {
            let place = random.below(living.count)
            let node = [.kill, .join, .drain].contains(fault) ? living.remove(at: place) : living[place]
            entries.append(.fault(fault, node: node, second: random.below(seconds)))
        }
    }

    /// Reads the text; nil when a word is neither a build nor a fault.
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

    /// The faults that happen to nodes of a cluster of that size.
    func faults(among nodes: Int) -> [(fault: Fault, node: Int, second: Int)] {
        entries.compactMap { entry in
            guard case .fault(let fault, let node, let second) = entry, node < nodes else { return nil }
            return (fault, node, second)
        }
    }
}

extension SplitMix64 {
    /// A number from 0 to `end - 1`, the same with every version of the standard library.
    mutating func below(_ end: Int) -> Int { Int(next() % UInt64(end)) }
}
