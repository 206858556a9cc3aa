internal import Foundation
internal import GoFormats

/// The state that `peerbuild top` displays, built from the dashboard's event stream.
struct TopView {
    /// The displayed fields of any kind of line.
    private struct Item: Decodable {
        var name, state, kind, node, home, wait, drain, key: String?
        var slots, start, end, queued, expected, total, completed, free, bytes: Int64?
        var conditions: [String]?
    }

    /// Transfers that ended within this many milliseconds count towards a node's PULLS column.
    private static let pullWindow: Int64 = 10_000
    /// The time in milliseconds after which a coordinator knows that its step is shared with another coordinator.
    private static let followingDelay: Int64 = 2_000
    private static let nameWidth = 14

    private var sources: [String: [String: Item]] = [:]
    private var source = ""
    /// The node's time in milliseconds since 1970.
    private var now: Int64 = 0

    /// Applies complete lines.
    ///
    /// Returns true if they end a batch of changes.
    mutating func apply(_ text: [UInt8]) -> Bool {
        var isRoundOver = false
        for line in text.split(separator: UInt8(ascii: "\n")) {
            isRoundOver = false
            if let tab = line.firstIndex(of: UInt8(ascii: "\t")) {
                let key = String(decoding: line[..<tab], as: UTF8.self)
                sources[source, default: [:]][key] = try? JSONDecoder().decode(
                    Item.self, from: Data(line[(tab + 1)...]))
                continue
            }
            let words = String(decoding: line, as: UTF8.self).split(separator: " ").map(String.init)
            guard words.count == 3 else { continue }
            if words[2] == "now" {
                now = Int64(words[1]) ?? now
                isRoundOver = true
            } else {
                source = words[1]
                if words[2] != "more" { sources[source] = nil }
            }
        }
        return isRoundOver
    }

    /// Whether every live member has sent its state, or is reported not to answer.
    var isComplete: Bool {
        let members = items("m/")
        return !members.isEmpty
            && members.allSatisfy {
                $0.item.state != "alive" || sources[$0.name] != nil || $0.item.conditions?.contains("no-answer") == true
            }
    }

    /// Returns the items whose keys have the prefix, each with the rest of its key.
    private func items(_ prefix: String, of source: String? = nil) -> [(name: String, item: Item)] {
        let tables = source.map { [sources[$0] ?? [:]] } ?? Array(sources.values)
        return tables.flatMap { $0.filter { $0.key.hasPrefix(prefix) } }
            .map { (String($0.key.dropFirst(prefix.count)), $0.value) }.sorted { $0.name < $1.name }
    }

    /// Formats the screen.
    ///
    /// If there are more lines than `rowsMax`, each table is shortened.
    func rows(columns: Int, rowsMax: Int) -> [String] {
        let steps = items("s/").map(\.item).filter { $0.end == nil && $0.kind == "run" }
        var keys: Set<String?> = []
        let running = steps.filter { $0.state == "running" }.sorted { $0.start ?? 0 < $1.start ?? 0 }
            .filter { keys.insert($0.key).inserted || age($0.start) > Self.followingDelay }
        let queued = steps.filter { $0.state == "queued" }.sorted { $0.queued ?? 0 < $1.queued ?? 0 }
        let builds = items("b/").filter { $0.item.end == nil }.sorted { $0.item.start ?? 0 < $1.item.start ?? 0 }
        let members = items("m/").sorted { $0.item.name ?? "" < $1.item.name ?? "" }
        let tables = [
            (["NODE", "SLOTS", "QUEUE", "PULLS", "FREE", "STATE"], members.map { row(of: $0, running, queued) }),
            (["BUILD", "COORDINATOR", "TIME", "STEPS", "REFERENCE"], builds.map(row(ofBuild:))),
            (["RUNS ON", "TIME", "LEFT", "STEP"], running.map(row(ofRunning:))),
            (["WAITS AT", "TIME", "FOR", "STEP"], queued.map(row(ofQueued:))),
        ].filter { !$0.1.isEmpty }
        let alive = members.count { $0.item.state == "alive" }
        var rows = ["nodes \(alive), builds \(builds.count), steps running \(running.count), waiting \(queued.count)"]
        for (index, (header, all)) in tables.enumerated() {
            let available = max(1, (rowsMax - rows.count) / (tables.count - index) - 2)
            let shown = all.count > available ? Array(all.prefix(available - 1)) : all
            rows += [""] + TextTable.format(header, shown.map { $0.map(Self.printable) }).components(separatedBy: "\n")
            if shown.count < all.count { rows.append("… and \(all.count - shown.count) more") }
        }
        return rows.prefix(rowsMax).map { Self.cut($0, columns) }
    }

    private func row(of member: (name: String, item: Item), _ running: [Item], _ queued: [Item]) -> [String] {
        let (name, own) = (member.item.name ?? "", sources[member.name]?["n"])
        let pulls = items("t/", of: member.name).map(\.item).filter { $0.end ?? 0 > now - Self.pullWindow }
        let state = ([member.item.state ?? ""] + (member.item.conditions ?? [])).joined(separator: ", ")
        return [
            Self.cut(name, Self.nameWidth), "\(running.count { $0.node == name })/\(member.item.slots ?? 0)",
            "\(queued.count { $0.node == name })",
            pulls.isEmpty ? "-" : ByteSize.format(pulls.reduce(0) { $0 &+ ($1.bytes ?? 0) }),
            own?.free.map { ByteSize.format($0) } ?? "-",
            own?.drain.map { String($0.trimmingPrefix("node \(name) is ")) } ?? state,
        ]
    }

    private func row(ofBuild build: (name: String, item: Item)) -> [String] {
        [
            Self.cut(build.item.name ?? "-", Self.nameWidth), Self.cut(build.item.home ?? "", Self.nameWidth),
            Self.time(age(build.item.start)), "\(build.item.completed ?? 0)/\(build.item.total ?? 0)", build.name,
        ]
    }

    private func row(ofRunning step: Item) -> [String] {
        let left = step.expected.map { $0 &- age(step.start) }.flatMap { $0 > 0 ? "~" + Self.time($0) : nil }
        return [Self.cut(step.node ?? "", Self.nameWidth), Self.time(age(step.start)), left ?? "-", step.name ?? ""]
    }

    private func row(ofQueued step: Item) -> [String] {
        let reasons = [("memory", "memory"), ("inputs", "inputs"), ("disk", "disk"), ("parallelism", "its build")]
        let reason = reasons.first { step.wait?.contains($0.0) == true }?.1 ?? (step.node == nil ? "a node" : "a slot")
        return [Self.cut(step.node ?? "-", Self.nameWidth), Self.time(age(step.queued)), reason, step.name ?? ""]
    }

    private func age(_ time: Int64?) -> Int64 { max(0, now &- (time ?? now)) }

    private static func time(_ milliseconds: Int64) -> String {
        let seconds = milliseconds / 1_000
        return seconds < 60 ? "\(seconds)s" : "\(seconds / 60)m\(seconds % 60 < 10 ? "0" : "")\(seconds % 60)s"
    }

    private static func cut(_ text: String, _ width: Int) -> String {
        text.count <= width ? text : text.prefix(max(0, width - 1)) + "…"
    }

    /// Removes control characters.
    ///
    /// Names come from clients and must not control the terminal.
    private static func printable(_ text: String) -> String {
        let hidden: [Unicode.GeneralCategory] = [.control, .format]
        return String(
            String.UnicodeScalarView(
                text.unicodeScalars.map {
                    hidden.contains($0.properties.generalCategory) ? " " : $0
                }))
    }
}
