internal import CSQLite

/// A connection to a SQLite database.
///
/// Only one thread may use it at a time.
package final class SQLiteConnection {
    private let database: OpaquePointer
    let path: String
    /// Prepared statements by their SQL text.
    ///
    /// There are few, and preparing takes longer than running most of them.
    private var statements: [String: OpaquePointer] = [:]
    /// The number of rows returned so far.
    ///
    /// Tests check that a call's count does not grow with the store.
    private(set) var rowCount = 0

    /// A parameter or result value of a statement.
    package enum Value: Equatable {
        case integer(Int64)
        case real(Double)
        case text(String)
        case blob([UInt8])
        case null
    }

    /// Opens or creates the database.
    package init(path: String) throws(RecordStoreError) {
        var handle: OpaquePointer?
        let flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX
        let status = sqlite3_open_v2(path, &handle, flags, nil)
        guard status == SQLITE_OK, let handle else {
            let text = handle.map { String(cString: sqlite3_errmsg($0)) } ?? String(cString: sqlite3_errstr(status))
            sqlite3_close_v2(handle)
            throw .unusable(path: path, call: "open", text: text)
        }
        database = handle
        self.path = path
        sqlite3_extended_result_codes(handle, 1)
    }

    deinit {
        for statement in statements.values { sqlite3_finalize(statement) }
        sqlite3_close_v2(database)
    }

    private func statement(_ sql: String) throws(RecordStoreError) -> OpaquePointer? {
        if let known = statements[sql] { return known }
        var made: OpaquePointer?
        try check(sqlite3_prepare_v2(database, sql, -1, &made, nil), sql)
        statements[sql] = made
        return made
    }

    /// Runs one statement and collects its rows.
    @discardableResult
    package func run(_ sql: String, _ values: [Value] = []) throws(RecordStoreError) -> [[Value]] {
        var rows: [[Value]] = []
        try scan(sql, values) { row in
            rows.append((0..<sqlite3_column_count(row.statement)).map { column(row.statement, $0) })
            return true
        }
        return rows
    }

    /// The current row of a running statement.
    package struct Row {
        fileprivate let statement: OpaquePointer

        package subscript(column: Int32) -> Int64 { sqlite3_column_int64(statement, column) }

        package func blob(_ column: Int32) -> [UInt8] {
            let start: UnsafeRawPointer? = sqlite3_column_blob(statement, column)
            return [UInt8](UnsafeRawBufferPointer(start: start, count: Int(sqlite3_column_bytes(statement, column))))
        }
    }

    /// Runs one statement and passes its rows to `take`, until that returns false.
    package func scan(_ sql: String, _ values: [Value] = [], _ take: (Row) -> Bool) throws(RecordStoreError) {
        guard let statement = try statement(sql) else { return }
        defer {
            sqlite3_reset(statement)
            sqlite3_clear_bindings(statement)
        }
        for (index, value) in values.enumerated() { try check(bind(value, Int32(index + 1), statement), sql) }
        while true {
            let status = sqlite3_step(statement)
            if status == SQLITE_DONE { return }
            guard status == SQLITE_ROW else { throw failure(status, sql) }
            rowCount += 1
            guard take(Row(statement: statement)) else { return }
        }
    }

    /// The number of rows that the last statement changed.
    var changes: Int { Int(sqlite3_changes(database)) }

    /// Runs `body` in a transaction, which is rolled back if it throws.
    package func transaction(_ body: () throws(RecordStoreError) -> Void) throws(RecordStoreError) {
        try run("BEGIN IMMEDIATE")
        do {
            try body()
            try run("COMMIT")
        } catch {
            // SQLite has already rolled back after some failures, so the result of this rollback is ignored.
            _ = sqlite3_exec(database, "ROLLBACK", nil, nil, nil)
            throw error
        }
    }

    /// Runs `body` with commits that survive a crash of the process, and a power loss only after a later synced commit.
    func withoutSync(_ body: () throws(RecordStoreError) -> Void) throws(RecordStoreError) {
        // Not through `run`: this pragma takes effect when it is prepared, and `run` reuses prepared statements.
        try check(sqlite3_exec(database, "PRAGMA synchronous=NORMAL", nil, nil, nil), "PRAGMA synchronous")
        let result = Result { () throws(RecordStoreError) in try body() }
        try check(sqlite3_exec(database, "PRAGMA synchronous=FULL", nil, nil, nil), "PRAGMA synchronous")
        try result.get()
    }

    private func bind(_ value: Value, _ index: Int32, _ statement: OpaquePointer) -> Int32 {
        // SQLITE_TRANSIENT: SQLite copies before the call returns.
        let transient = unsafeBitCast(-1, to: sqlite3_destructor_type.self)
        return switch value {
        case .integer(let number): sqlite3_bind_int64(statement, index, number)
        case .real(let number): sqlite3_bind_double(statement, index, number)
        case .text(let text): sqlite3_bind_text(statement, index, text, Int32(text.utf8.count), transient)
        case .blob(let bytes): sqlite3_bind_blob(statement, index, bytes, Int32(bytes.count), transient)
        case .null: sqlite3_bind_null(statement, index)
        }
    }

    private func column(_ statement: OpaquePointer, _ index: Int32) -> Value {
        let count = Int(sqlite3_column_bytes(statement, index))
        switch sqlite3_column_type(statement, index) {
        case SQLITE_INTEGER: return .integer(sqlite3_column_int64(statement, index))
        case SQLITE_FLOAT: return .real(sqlite3_column_double(statement, index))
        case SQLITE_TEXT:
            let bytes = UnsafeBufferPointer(start: sqlite3_column_text(statement, index), count: count)
            return .text(String(decoding: bytes, as: UTF8.self))
        case SQLITE_BLOB: return .blob(Row(statement: statement).blob(index))
        default: return .null
        }
    }

    private func check(_ status: Int32, _ sql: String) throws(RecordStoreError) {
        guard status != SQLITE_OK else { return }
        throw failure(status, sql)
    }

    private func failure(_ status: Int32, _ sql: String) -> RecordStoreError {
        let text = String(cString: sqlite3_errmsg(database))
        switch status & 0xFF {
        case SQLITE_CORRUPT, SQLITE_NOTADB: return .corrupt(path: path, text: text)
        default: return .unusable(path: path, call: sql, text: "\(text) (SQLite code \(status))")
        }
    }
}
