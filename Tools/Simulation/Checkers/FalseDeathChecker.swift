internal import ClusterModel
internal import Gossip

/// Checks that no member is declared dead because of faults that hit other nodes.
///
/// An observer that could reach a member may only declare it dead after a recent fault of either host, of the path
/// between them, or a loss of over 40 % of all datagrams. A stopped process whose kernel still answers must survive 30
/// periods, and a member whose datagrams are blocked must survive indefinitely.
///
/// Those two show their life only to TCP probes, so for them the bound is a loss of 20 %. No detector could do without a
/// bound: if all probes of one suspicion are lost, the observers see exactly what they see after a crash of the host.
struct FalseDeathChecker: Sendable {
    private let script: FaultScript
    private let period: Duration
    var start = MonotonicInstant.zero
    private var seen = 0

    /// The time for which a past fault still explains a death, in tenths of a period.
    private static let after = 200
    private static let stallTenthsMax = 290
    private static let lossPercentMax = 40
    private static let lossPercentMaxWithoutDatagrams: Int = 20

    init(_ script: FaultScript, period: Duration) {
        self.script = script
        self.period = period
    }

    mutating func violations(_ cluster: ClusterSimulation) -> [String] {
        defer { seen = cluster.falseDeathPairs.count }
        return cluster.falseDeathPairs[seen...].compactMap { death in
            let tenths = Int((death.at - start).inSeconds / period.inSeconds * 10)
            let causes = script.entries.filter { entry in
                entry.at <= tenths && (entry.lasts == 0 || tenths <= entry.at + entry.lasts + Self.after)
            }
            /// The faults of a node also apply to its clones.
            func of(_ index: Int) -> Int { cluster.nodes[index].identity }
            let loss = causes.reduce(0) { $0 + $1.fault.lossPercent }
            let needsTCP: Bool = causes.contains {
                $0.fault.stopsDatagrams(between: of(death.observer), of(death.subject))
            }
            guard loss <= (needsTCP ? Self.lossPercentMaxWithoutDatagrams : Self.lossPercentMax),
                !causes.contains(where: { Self.explains($0, of(death.observer), of(death.subject)) }),
                stalls(of: death.subject, until: tenths) < Self.stallTenthsMax
            else { return nil }
            return "false death: n\(death.observer) declared n\(death.subject) dead without a fault that explains it"
        }
    }

    private static func explains(_ entry: FaultScript.Entry, _ observer: Int, _ subject: Int) -> Bool {
        switch entry.fault {
        case .crash(let node, _, _), .leave(let node), .stall(let node, withHost: true), .clone(let node):
            node == subject || node == observer
        case .split(let side): side.contains(observer) != side.contains(subject)
        case .oneWay(let from, let to): Set([from, to]) == Set([observer, subject])
        case .stall, .blocked, .sizeLimit, .loss, .corruption, .duplication, .late, .clockJump, .drift, .rotate: false
        }
    }

    /// Returns the tenths of a period for which the subject was recently stalled.
    private func stalls(of subject: Int, until tenths: Int) -> Int {
        script.entries.reduce(0) { sum, entry in
            guard case .stall(subject, withHost: false) = entry.fault, entry.at <= tenths,
                tenths <= entry.at + entry.lasts + Self.after
            else { return sum }
            return sum + entry.lasts
        }
    }
}

extension FaultScript.Fault {
    fileprivate func stopsDatagrams(between observer: Int, _ subject: Int) -> Bool {
        switch self {
        case .stall(let node, _): node == subject
        case .blocked(let node): node == subject || node == observer
        default: false
        }
    }

    fileprivate var lossPercent: Int {
        switch self {
        case .loss(let percent, _), .corruption(let percent), .late(let percent): percent
        default: 0
        }
    }
}
