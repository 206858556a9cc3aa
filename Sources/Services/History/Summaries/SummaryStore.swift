internal import CacheRecords
internal import ClusterModel
internal import Glibc
internal import Interfaces
internal import Logging
internal import OCI
internal import SwiftProtobuf
internal import Synchronization

/// Stores the summaries of all nodes' builds in SQLite; every call blocks.
///
/// A row is a `HistoryEntry` whose document is the summary, or a tombstone, so records and summaries supersede each
/// other by one rule. Its other columns are derived from that entry.
final class SummaryStore: Sendable {
    private typealias Value = SQLiteConnection.Value

    private static let schemaVersion: Int64 = 1
    private static let numbers: String = "start, status, time, hits, misses, cpu, slot, cache, image"
    private static let schema: [String] = [
        "CREATE TABLE builds(key, version, team, depth, project, \(numbers), entry)",
        "CREATE UNIQUE INDEX by_key ON builds(key)",
        "CREATE INDEX by_start ON builds(start, version)",
        "CREATE INDEX by_team ON builds(team, depth DESC, start)",
        // The charts read only this index.
        "CREATE INDEX by_project ON builds(project, \(numbers))",
        "PRAGMA user_version = \(schemaVersion)",
    ]
    private static let day: Int64 = BuildMeasurements.millisecondsPerDay

    private let path: String
    private let capacity: Int
    private let logger: Logger
    /// Nil until the first call, so that the node starts without it.
    private let connection: Mutex<SQLiteConnection?> = Mutex(nil)

    init(path: String, capacity: Int = StateLimit.buildSummaries.capacity, logger: Logger) {
        self.path = path
        self.capacity = capacity
        self.logger = logger
    }

    /// Returns the summary or tombstone of a record; nil if it has no summary.
    static func entry(for record: HistoryEntry) -> HistoryEntry? {
        var entry: HistoryEntry = record.outline
        entry.isPinned = false
        entry.generation = 0
        guard !record.isDeleted else { return entry }
        guard let found = try? Peerbuild_V1_SummarizedRecord(serializedBytes: record.document), found.hasSummary,
            let bytes: [UInt8] = try? found.summary.serializedBytes()
        else { return nil }
        entry.document = bytes
        return entry
    }

    /// Returns a number that is equal at all nodes for one state of a build.
    ///
    /// It has 40 bits, so that the sum for a day cannot overflow.
    static func version(of entry: HistoryEntry) -> Int64 {
        hash("\(entry.created) \(entry.isDeleted) \(entry.scope) \(entry.reference)") >> 23
    }

    private static func hash(_ text: String) -> Int64 {
        Int64(Digest.of(text.utf8).bytes.prefix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) } >> 1)
    }

    private static func hash(_ project: BuildProject) -> Int64 { hash("\(project.scope) \(project.name)") }

    /// Returns the first millisecond that is kept; it begins a day, so that nodes agree on whole days.
    static func oldest(at now: Int64) -> Int64 { (now / 1_000_000 / day - SummarizedBuild.days) * day }

    // MARK: Changes

    /// Stores the entries that supersede those with their references; `now` is in nanoseconds since 1970.
    func add(_ entries: [HistoryEntry], at now: Int64) throws {
        try using { database throws(RecordStoreError) in
            guard !entries.isEmpty else { return }
            try database.transaction { () throws(RecordStoreError) in
                for entry in entries where entry.created / 1_000_000 >= Self.oldest(at: now) {
                    guard try Self.isNew(entry, in: database), let values = Self.values(of: entry) else { continue }
                    let places: String = values.map { _ in "?" }.joined(separator: ",")
                    try database.run("INSERT OR REPLACE INTO builds VALUES(\(places))", values)
                }
            }
        }
    }

    private static func isNew(_ entry: HistoryEntry, in database: SQLiteConnection) throws(RecordStoreError) -> Bool {
        var known: HistoryEntry?
        try database.scan("SELECT entry FROM builds WHERE key = ?", [.integer(hash(entry.reference))]) { row in
            known = try? HistoryEntry(decoding: row.blob(0))
            return false
        }
        return known.map(entry.supersedes) ?? true
    }

    private static func values(of entry: HistoryEntry) -> [Value]? {
        guard let summary = try? BuildSummary(serializedBytes: entry.document) else { return nil }
        let place: [Int64] = [
            hash(entry.reference), version(of: entry), hash(entry.scope.components.first ?? ""),
            Int64(entry.scope.components.count),
        ]
        let project: Value =
            entry.isDeleted ? .null : .integer(hash(BuildProject(scope: entry.scope, name: summary.name)))
        let numbers: [Int64] = [
            entry.created / 1_000_000, Int64(summary.status.rawValue), summary.time, summary.hits, summary.misses,
            summary.cpuTime, summary.slotTime, summary.cacheBytes, summary.imageBytes,
        ]
        return place.map(Value.integer) + [project] + numbers.map(Value.integer) + [.blob(entry.encoded())]
    }

    /// Removes what is too old or beyond the capacity, and returns the number of the other rows.
    ///
    /// The largest teams lose rows, first those of their deepest scopes, such as pull requests. Nodes with equal rows
    /// remove equal ones.
    @discardableResult
    func expire(at now: Int64) throws -> Int {
        try using { database throws(RecordStoreError) in
            try database.run("DELETE FROM builds WHERE start < ?", [.integer(Self.oldest(at: now))])
            let counts: [Int64: Int64] = try Self.pairs("SELECT team, count(*) FROM builds GROUP BY team", [], database)
            var (room, left, kept): (Int64, Int64, Int) = (Int64(capacity), Int64(counts.count), 0)
            for (team, count) in counts.sorted(by: { ($0.value, $0.key) < ($1.value, $1.key) }) {
                let share: Int64 = min(count, room / left)
                (room, left, kept) = (room - share, left - 1, kept + Int(share))
                guard share < count else { continue }
                try database.run(
                    "DELETE FROM builds WHERE rowid IN "
                        + "(SELECT rowid FROM builds WHERE team = ? ORDER BY depth DESC, start, key LIMIT ?)",
                    [.integer(team), .integer(count - share)])
            }
            return kept
        }
    }

    // MARK: Replication

    /// Returns the sum of the versions of each day, counted from 1970.
    func days() throws -> [Int64: Int64] {
        try using { database throws(RecordStoreError) in
            var sums: [Int64: Int64] = [:]
            try database.scan("SELECT start, version FROM builds INDEXED BY by_start") { row in
                sums[row[0] / Self.day, default: 0] &+= row[1]
                return true
            }
            return sums
        }
    }

    /// Returns the versions of a day by row.
    func versions(ofDay day: Int64) throws -> [Int64: Int64] {
        try using { database throws(RecordStoreError) in
            try Self.pairs(
                "SELECT rowid, version FROM builds WHERE start >= ?1 * ?2 AND start < (?1 + 1) * ?2",
                [.integer(day), .integer(Self.day)], database)
        }
    }

    func entries(in rows: [Int64]) throws -> [HistoryEntry] {
        try using { database throws(RecordStoreError) in try Self.entries(in: rows, database).map(\.entry) }
    }

    /// Returns the outlines of records that `add` would take.
    func lacking(among outlines: [HistoryEntry]) throws -> [HistoryEntry] {
        try using { database throws(RecordStoreError) in
            var lacking: [HistoryEntry] = []
            for var outline in outlines where !outline.isRunning {
                outline.generation = 0
                if try Self.isNew(outline, in: database) { lacking.append(outline) }
            }
            return lacking
        }
    }

    // MARK: Queries

    func measurements(
        of project: BuildProject?, since: Int64, for viewer: BuildViewer
    ) throws -> [BuildProject: [BuildMeasurements]] {
        try using { database throws(RecordStoreError) in
            var lists: [(project: Int64, builds: [BuildMeasurements])] = []
            let hash: Int64? = project.map(Self.hash)
            try database.scan(
                "SELECT project, rowid, \(Self.numbers) FROM builds INDEXED BY by_project "
                    + "WHERE project BETWEEN ? AND ? AND start >= ? ORDER BY project, start",
                [.integer(hash ?? 0), .integer(hash ?? .max), .integer(since)]
            ) { row in
                if lists.last?.project != row[0] { lists.append((row[0], [])) }
                lists[lists.count - 1].builds.append(BuildMeasurements(row))
                return true
            }
            var found: [BuildProject: [BuildMeasurements]] = [:]
            for (_, builds) in lists {
                let first: SummarizedBuild? = try Self.entries(in: [builds[0].row], database).first.flatMap(Self.build)
                if let first, viewer.sees(first.entry.scope) { found[first.project] = builds }
            }
            return found
        }
    }

    func builds(_ selection: SummarizedBuild.Selection, for viewer: BuildViewer) throws -> [SummarizedBuild] {
        try using { database throws(RecordStoreError) in
            var found: [SummarizedBuild] = []
            func take(_ row: SQLiteConnection.Row) -> Bool {
                if let build = Self.entry(in: row).flatMap(Self.build), viewer.sees(build.entry.scope) {
                    found.append(build)
                }
                return found.count < SummarizedBuild.foundMax
            }
            let select: String = "SELECT rowid, entry FROM builds "
            switch selection {
            case .reference(let text): try database.scan(select + "WHERE key = ?", [.integer(Self.hash(text))], take)
            case .rows(let rows):
                for row in rows { try database.scan(select + "WHERE rowid = ?", [.integer(row)], take) }
            case .text(let text):
                try database.scan(
                    select + "INDEXED BY by_start WHERE instr(entry, ?) ORDER BY start DESC",
                    [.blob(Array(text.utf8))], take)
            }
            return found
        }
    }

    private typealias Stored = (row: Int64, entry: HistoryEntry)

    private static func entry(in row: SQLiteConnection.Row) -> Stored? {
        (try? HistoryEntry(decoding: row.blob(1))).map { (row[0], $0) }
    }

    private static func build(_ stored: Stored) -> SummarizedBuild? {
        guard !stored.entry.isDeleted, let summary = try? BuildSummary(serializedBytes: stored.entry.document) else {
            return nil
        }
        return SummarizedBuild(row: stored.row, entry: stored.entry.outline, summary: summary)
    }

    private static func entries(in rows: [Int64], _ database: SQLiteConnection) throws(RecordStoreError) -> [Stored] {
        var found: [Stored] = []
        for row in rows {
            try database.scan("SELECT rowid, entry FROM builds WHERE rowid = ?", [.integer(row)]) {
                if let stored = entry(in: $0) { found.append(stored) }
                return false
            }
        }
        return found
    }

    private static func pairs(
        _ sql: String, _ values: [Value], _ database: SQLiteConnection
    ) throws(RecordStoreError) -> [Int64: Int64] {
        var pairs: [Int64: Int64] = [:]
        try database.scan(sql, values) { row in
            pairs[row[0]] = row[1]
            return true
        }
        return pairs
    }

    // MARK: The file

    /// A corrupt file is set aside, so that the next call starts a new one, which the peers fill.
    private func using<Answer: Sendable>(
        _ body: (SQLiteConnection) throws(RecordStoreError) -> Answer
    ) throws -> Answer {
        try connection.withLock { connection in
            do throws(RecordStoreError) {
                let database: SQLiteConnection = if let connection { connection } else { try Self.open(path) }
                connection = database
                return try body(database)
            } catch {
                guard case .corrupt(_, let text) = error else { throw error }
                connection = nil
                for suffix in ["-wal", "-shm", ""] { rename(path + suffix, path + ".corrupt" + suffix) }
                let message: String = "\(path) was corrupt (\(text)); the node fetches its builds from its peers again"
                logger.warning("replacing the summaries of builds", metadata: ["error": "\(message)"])
                throw BuildError(message)
            }
        }
    }

    private static func open(_ path: String) throws(RecordStoreError) -> SQLiteConnection {
        let database: SQLiteConnection = try SQLiteConnection(path: path)
        var found: Int64 = 0
        try database.scan("PRAGMA user_version") { row in
            found = row[0]
            return false
        }
        guard found <= schemaVersion else { throw .newer(path: path, found: Int(found), known: Int(schemaVersion)) }
        // Rows of up to 1 kB would leave a quarter of smaller pages empty. A commit that a power loss undoes is made
        // again from the records.
        let options: [String] = [
            "page_size = 8192", "journal_mode = WAL", "synchronous = NORMAL", "secure_delete = ON",
            "journal_size_limit = 0",
        ]
        for option in options { try database.run("PRAGMA " + option) }
        guard found == 0 else { return database }
        try database.transaction { () throws(RecordStoreError) in for sql in schema { try database.run(sql) } }
        return database
    }
}

extension BuildMeasurements {
    fileprivate init(_ columns: SQLiteConnection.Row) {
        self.init()
        (row, start) = (columns[1], columns[2])
        status = BuildSummary.Status(rawValue: Int(columns[3])) ?? .failed
        (time, hits, misses) = (columns[4], columns[5], columns[6])
        (cpuTime, slotTime, cacheBytes, imageBytes) = (columns[7], columns[8], columns[9], columns[10])
    }
}
