internal import Protos
internal import GarbageCollection
internal import Foundation
internal import GRPCCore
internal import SwiftProtobuf

/// Which records a client wants: the terms of one expression are joined by commas to "all of them", several expressions mean
/// "any of them".
///
/// `ref`, `status` and `repository` are compared as `UsageFilter` does it, `startedAt`, `completedAt` and `duration` with
/// `<`, `<=`, `>` and `>=`.
struct HistoryFilter: Sendable {
    private enum Moment: String, CaseIterable {
        case startedAt, completedAt, duration
    }

    private enum Comparison: String, CaseIterable {
        // Longer ones first: each begins with a shorter one.
        case notBelow = ">="
        case notAbove = "<="
        case above = ">"
        case below = "<"

        func holds(_ value: Int64, _ bound: Int64) -> Bool {
            switch self {
            case .notBelow: value >= bound
            case .notAbove: value <= bound
            case .above: value > bound
            case .below: value < bound
            }
        }
    }

    /// Seconds since 1970, or the nanoseconds of a duration.
    private struct Bound: Sendable {
        var moment: Moment
        var comparison: Comparison
        var value: Int64
    }

    private struct Alternative: Sendable {
        var bounds: [Bound] = []
        var texts: UsageFilter
    }

    private var alternatives: [Alternative] = []

    /// Reads the expressions; `now` is in nanoseconds since 1970.
    ///
    /// - Throws: `InvalidArgument` that names the field or the value.
    static func parse(_ expressions: [String], now: Int64) throws(RPCError) -> HistoryFilter {
        var filter = HistoryFilter()
        for expression in expressions {
            var (bounds, texts) = ([Bound](), [String]())
            for field in Self.fields(of: expression) {
                if let bound = try Self.bound(field, now: now) { bounds.append(bound) } else { texts.append(field) }
            }
            let rest = try UsageFilter.read([texts.joined(separator: ",")])
            try rest.refuse(but: ["ref", "status", "repository"], also: Moment.allCases.map(\.rawValue))
            filter.alternatives.append(Alternative(bounds: bounds, texts: rest))
        }
        return filter
    }

    /// Splits at commas outside double quotes, which CSV puts around a field with a comma and doubles inside.
    static func fields(of expression: String) -> [String] {
        var fields = [""]
        var isQuoted = false
        var rest = expression[...]
        while let character = rest.popFirst() {
            switch character {
            case "\"" where isQuoted && rest.first == "\"":
                rest.removeFirst()
                fields[fields.count - 1].append("\"")
            case "\"" where isQuoted || fields[fields.count - 1].isEmpty: isQuoted.toggle()
            case "," where !isQuoted: fields.append("")
            default: fields[fields.count - 1].append(character)
            }
        }
        return fields.filter { !$0.isEmpty }
    }

    private static func bound(_ field: String, now: Int64) throws(RPCError) -> Bound? {
        guard let moment = Moment.allCases.first(where: { field.hasPrefix($0.rawValue) }) else { return nil }
        let rest = field.dropFirst(moment.rawValue.count)
        guard let comparison = Comparison.allCases.first(where: { rest.hasPrefix($0.rawValue) }) else { return nil }
        let text = String(rest.dropFirst(comparison.rawValue.count))
        let duration = GoDuration.nanoseconds(text)
        if moment == .duration {
            guard let duration else { throw invalid("duration", text) }
            return Bound(moment: moment, comparison: comparison, value: duration)
        }
        if let duration {
            let time = now.subtractingReportingOverflow(duration).partialValue
            return Bound(moment: moment, comparison: comparison, value: time / 1_000_000_000)
        }
        let plain = Date.ISO8601FormatStyle()
        let precise = Date.ISO8601FormatStyle(includingFractionalSeconds: true)
        guard let date = (try? Date(text, strategy: plain)) ?? (try? Date(text, strategy: precise)) else {
            throw invalid("time", text)
        }
        return Bound(moment: moment, comparison: comparison, value: Int64(date.timeIntervalSince1970))
    }

    private static func invalid(_ what: String, _ text: String) -> RPCError {
        let example = what == "time" ? "24h for a day ago, or 2026-01-31T12:00:00Z" : "1m30s"
        return RPCError(code: .invalidArgument, message: "invalid \(what) \(text); write it like \(example)")
    }

    func matches(_ record: Moby_Buildkit_V1_BuildHistoryRecord) -> Bool {
        alternatives.isEmpty
            || alternatives.contains { alternative in
                alternative.bounds.allSatisfy { $0.comparison.holds(Self.value(of: $0.moment, record), $0.value) }
                    && alternative.texts.matches { Self.text(of: $0, record) }
            }
    }

    /// 0 for what has not happened yet.
    private static func value(of moment: Moment, _ record: Moby_Buildkit_V1_BuildHistoryRecord) -> Int64 {
        switch moment {
        case .startedAt: record.createdAt.seconds
        case .completedAt: record.hasCompletedAt ? record.completedAt.seconds : 0
        case .duration:
            record.hasCompletedAt
                ? (record.completedAt.seconds - record.createdAt.seconds) * 1_000_000_000
                    + Int64(record.completedAt.nanos - record.createdAt.nanos) : 0
        }
    }

    private static func text(of field: String, _ record: Moby_Buildkit_V1_BuildHistoryRecord) -> String? {
        switch field {
        case "ref": record.ref
        case "status": status(of: record)
        case "repository": record.frontendAttrs["vcs:source"] ?? repository(record.frontendAttrs["context"] ?? "")
        default: nil
        }
    }

    private static func status(of record: Moby_Buildkit_V1_BuildHistoryRecord) -> String {
        guard record.hasCompletedAt else { return "running" }
        guard record.hasError else { return "completed" }
        return record.error.message.contains("context canceled") ? "canceled" : "error"
    }

    /// The remote of a context that is a Git address, without branch and directory.
    private static func repository(_ context: String) -> String? {
        let schemes = ["https://", "http://", "git://", "ssh://", "git@"]
        guard schemes.contains(where: context.hasPrefix) else { return nil }
        return String(context.prefix { $0 != "#" && $0 != "?" })
    }
}

/// Durations as Go's programs write them: `1h30m`, `1.5s`, `300ms`.
enum GoDuration {
    private static let units: [(name: String, nanoseconds: Double)] = [
        ("ns", 1), ("us", 1e3), ("µs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3_600e9),
    ]

    /// Nil for what is no duration, or none of less than 292 years.
    static func nanoseconds(_ text: String) -> Int64? {
        var rest = text[...]
        let sign: Double = rest.hasPrefix("-") ? -1 : 1
        if let first = rest.first, "+-".contains(first) { rest.removeFirst() }
        if rest == "0" { return 0 }
        var total = 0.0
        guard !rest.isEmpty else { return nil }
        while !rest.isEmpty {
            let digits = rest.prefix { $0.isASCII && $0.isNumber || $0 == "." }
            rest = rest.dropFirst(digits.count)
            let name = rest.prefix { !($0.isASCII && $0.isNumber) && $0 != "." }
            rest = rest.dropFirst(name.count)
            guard let number = Double(digits), let unit = units.first(where: { $0.name == name }) else { return nil }
            total += number * unit.nanoseconds
        }
        return Int64(exactly: (sign * total).rounded())
    }
}
