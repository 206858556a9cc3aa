internal import GoFormats
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// Selects build history records with containerd filters.
///
/// The `textFields` are compared as text, and a field with several values equals each of them. `startedAt`, `completedAt` and `duration` take the operators
/// `<`, `<=`, `>` and `>=`.
struct HistoryFilter: Sendable {
    private static let textFields: [String] = [
        "ref", "status", "repository", "image", "digest", "project", "commit", "client", "scope",
    ]
    private static let orderedFields = ["startedAt", "completedAt", "duration"]

    private let filter: ContainerdFilter

    /// Parses the expressions; `now` is in nanoseconds since 1970.
    init(_ expressions: [String], now: Int64) throws(FilterError) {
        // BuildKit reads each expression as a CSV record first, and buildx quotes terms accordingly.
        let unquoted = expressions.map { expression in
            (CSVRecord.fields(of: expression, keepsInnerQuotes: true) ?? [expression]).filter { !$0.isEmpty }
                .joined(separator: ",")
        }
        filter = try ContainerdFilter(unquoted) { field, text throws(FilterError) in
            try Self.bound(of: field, text, now: now)
        }
        try filter.requireFields(in: Self.textFields + Self.orderedFields)
        for term in filter.alternatives.joined() where Self.orderedFields.contains(term.field) {
            guard case .ordered = term.test else {
                throw FilterError("filter field '\(term.field)' needs one of the operators <, <=, > and >=")
            }
        }
    }

    /// Returns nanoseconds for `duration`, and seconds since 1970 for the times.
    private static func bound(of field: String, _ text: String, now: Int64) throws(FilterError) -> Int64? {
        guard orderedFields.contains(field) else { return nil }
        if let duration = GoDuration.nanoseconds(text, allowsDays: true) {
            return field == "duration" ? duration : (now &- duration) / 1_000_000_000
        }
        guard field != "duration" else { throw FilterError("invalid duration \(text); use a value such as 1m30s") }
        guard let time = Timestamp(rfc3339: text) else {
            throw FilterError("invalid time \(text); use an age such as 24h, or a time such as 2026-01-31T12:00:00Z")
        }
        return time.seconds
    }

    func matches(_ record: Moby_Buildkit_V1_BuildHistoryRecord) -> Bool {
        filter.matches { field in
            let own: [String] = Self.values(of: field, record)
            let named: String? = compared(with: field).first { value in
                own.contains { $0 == value || Self.abbreviates(value, $0, in: field) }
            }
            return named ?? (own.isEmpty ? Self.text(of: field, record) : own.joined(separator: ","))
        }
    }

    /// For each alternative, the image, digest or commit that it asks for, if it does.
    var searchedTexts: [String] {
        filter.alternatives.compactMap { terms in
            terms.lazy.filter { ["image", "digest", "commit"].contains($0.field) }.compactMap { term -> String? in
                if case .equal(let value) = term.test, !value.isEmpty { value } else { nil }
            }.first
        }
    }

    private func compared(with field: String) -> [String] {
        filter.alternatives.joined().filter { $0.field == field }.compactMap { term in
            switch term.test {
            case .equal(let value), .unequal(let value): value
            default: nil
            }
        }
    }

    /// A name without a tag stands for all tags, and the start of a hash for the hash.
    private static func abbreviates(_ value: String, _ whole: String, in field: String) -> Bool {
        guard field != "image" else {
            return whole.hasPrefix(value + ":") && !whole.dropFirst(value.count).contains("/")
        }
        return value.count >= 4 && value != "sha256:" && (whole.hasPrefix(value) || whole.hasPrefix("sha256:" + value))
    }

    private static func values(of field: String, _ record: Moby_Buildkit_V1_BuildHistoryRecord) -> [String] {
        switch field {
        case "image": record.tags
        case "digest": record.result.results.values.map(\.digest)
        case "commit": [record.frontendAttrs["vcs:revision"]].compactMap(\.self)
        default: []
        }
    }

    /// The duration in nanoseconds; 0 while the build runs.
    private static func duration(of record: Moby_Buildkit_V1_BuildHistoryRecord) -> Int64 {
        guard record.hasCompletedAt else { return 0 }
        return (record.completedAt.seconds - record.createdAt.seconds) * 1_000_000_000
            + Int64(record.completedAt.nanos - record.createdAt.nanos)
    }

    private static func text(of field: String, _ record: Moby_Buildkit_V1_BuildHistoryRecord) -> String? {
        switch field {
        case "ref": record.ref
        case "status": record.status
        case "project": record.exporterResponse[HistoryRecord.nameKey]
        case "client": record.exporterResponse[HistoryRecord.identityKey]
        case "scope": record.exporterResponse[HistoryRecord.scopeKey] ?? "/"
        case "repository": record.frontendAttrs["vcs:source"] ?? repository(record.frontendAttrs["context"] ?? "")
        case "startedAt": String(record.createdAt.seconds)
        case "completedAt": String(record.completedAt.seconds)
        case "duration": String(duration(of: record))
        default: nil
        }
    }

    /// The remote of a context that is a Git address, without branch and directory.
    private static func repository(_ context: String) -> String? {
        let schemes = ["https://", "http://", "git://", "ssh://", "git@"]
        guard schemes.contains(where: context.hasPrefix) else { return nil }
        return String(context.prefix { $0 != "#" && $0 != "?" })
    }
}
