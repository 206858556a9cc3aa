internal import ClusterModel

/// The external events of a simulation: arriving builds and faults.
///
/// Its text form is a list of words such as `build:7 no-cache:7/shop@40 rebuild:7/shop/pr kill:2@30`, so that a shrunk
/// script can be passed as an argument.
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

    /// A client's request for the graph with this number in the seed's workload.
    package struct Request: Hashable, Sendable {
        enum Kind: Hashable, Sendable {
            /// It arrives at the time that the workload gives it.
            case build
            /// It ignores the cache.
            case noCache(second: Int)
            /// It arrives as soon as the previous request of the script has returned.
            case rebuild
        }

        var kind = Kind.build
        var number: Int
        var scope = CacheScope.root
    }

    package enum Entry: Hashable, Sendable {
        case request(Request)
        case fault(Fault, node: Int, second: Int)
    }

    /// Faults start before this second, while the workload still keeps all slots busy.
    private static let faultSecondsMax = 200
    private static let killedPercent = 5
    /// Each has ancestors, descendants or unrelated scopes among the others.
    private static let scopes = ["", "shop", "shop/pr", "blog"].compactMap { CacheScope($0) }
    /// By then a build has usually made its first results.
    private static let noCacheSecondsMin = 20

    package var entries: [Entry]

    package init(_ entries: [Entry]) { self.entries = entries }

    /// Creates the standard script: `builds` builds, and 5 % of the nodes killed, with random rounding.
    ///
    /// `hasFaults` adds up to six faults of any kind, and gives the builds random scopes. It also repeats one build
    /// without the cache, then with it, and then repeats any build in any scope.
    package init(seed: UInt64, nodes: Int, builds: Int, hasFaults: Bool) {
        var random = SplitMix64(seed: SplitMix64.mix(~seed))
        var requests = (0..<builds).map { Request(number: $0) }
        var faults = Array(repeating: Fault.kill, count: (nodes * Self.killedPercent + random.below(100)) / 100)
        // A small workload ends early, so its faults must come early too.
        let seconds = min(Self.faultSecondsMax, 40 + 30 * builds / nodes)
        if hasFaults {
            faults += (0...random.below(6)).map { _ in random.element(of: Fault.allCases) }
            for index in requests.indices { requests[index].scope = random.element(of: Self.scopes) }
            let replaced = random.element(of: requests)
            let second = Self.noCacheSecondsMin + random.below(seconds - Self.noCacheSecondsMin)
            requests += [
                Request(
                    kind: .noCache(second: second), number: replaced.number,
                    scope: random.element(of: replaced.scope.readable)),
                Request(kind: .rebuild, number: replaced.number, scope: replaced.scope),
                Request(kind: .rebuild, number: random.below(builds), scope: random.element(of: Self.scopes)),
            ]
        }
        entries = requests.map(Entry.request)
        var living = Array(0..<nodes)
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
            guard let match = word.wholeMatch(of: #/([a-z-]+):([0-9]{1,5})(?:/([^@]+))?(?:@([0-9]{1,5}))?/#),
                let number = Int(match.2), let scope = CacheScope(String(match.3 ?? ""))
            else { return nil }
            func request(_ kind: Request.Kind) -> Entry { .request(Request(kind: kind, number: number, scope: scope)) }
            switch (match.1, match.4.flatMap { Int($0) }) {
            case ("build", nil): entries.append(request(.build))
            case ("rebuild", nil): entries.append(request(.rebuild))
            case ("no-cache", let second?): entries.append(request(.noCache(second: second)))
            case (let name, let second):
                guard let fault = Fault(rawValue: String(name)), let second, scope.isRoot else { return nil }
                entries.append(.fault(fault, node: number, second: second))
            }
        }
    }

    package var description: String {
        entries.map { entry in
            switch entry {
            case .request(let request):
                let graph = "\(request.number)" + (request.scope.isRoot ? "" : "/" + request.scope.path)
                switch request.kind {
                case .build: return "build:\(graph)"
                case .noCache(let second): return "no-cache:\(graph)@\(second)"
                case .rebuild: return "rebuild:\(graph)"
                }
            case .fault(let fault, let node, let second): return "\(fault.rawValue):\(node)@\(second)"
            }
        }.joined(separator: " ")
    }

    var requests: [Request] { entries.compactMap { if case .request(let request) = $0 { request } else { nil } } }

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

    mutating func element<Element>(of elements: [Element]) -> Element { elements[below(elements.count)] }
}
