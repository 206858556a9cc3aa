// Paths in layers are raw bytes, as in Linux; they need not be UTF-8.

/// Splits a relative path into its parent and last component.
func split(_ path: some Collection<UInt8>) -> (parent: ArraySlice<UInt8>, name: ArraySlice<UInt8>) {
    let bytes = [UInt8](path)
    guard let slash = bytes.lastIndex(of: UInt8(ascii: "/")) else { return ([], bytes[...]) }
    return (bytes[..<slash], bytes[(slash + 1)...])
}

/// Calls `body` with `path` as a C string, which is `.` for the empty path; short paths need no heap allocation.
func withCPath<Result, Failure: Error>(
    _ path: some Collection<UInt8>, _ body: (UnsafePointer<CChar>) throws(Failure) -> Result
) throws(Failure) -> Result {
    let count = path.count
    guard count > 0 else { return try body(".") }
    return try withUnsafeTemporaryAllocation(of: CChar.self, capacity: count + 1) { text throws(Failure) in
        UnsafeMutableRawBufferPointer(text).copyBytes(from: path)
        text[count] = 0
        guard let base = text.baseAddress else { preconditionFailure("a C string has its zero byte at least") }
        return try body(base)
    }
}

/// Formats a raw path for messages.
func display(_ path: some Collection<UInt8>) -> String { "/" + String(decoding: path, as: UTF8.self) }
