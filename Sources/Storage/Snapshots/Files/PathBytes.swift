// Paths in layers are bytes, as Linux has them: they need not be UTF-8.

/// Parent and last component of a relative path.
func split(_ path: some Collection<UInt8>) -> (parent: ArraySlice<UInt8>, name: ArraySlice<UInt8>) {
    let bytes = [UInt8](path)
    guard let slash = bytes.lastIndex(of: UInt8(ascii: "/")) else { return ([], bytes[...]) }
    return (bytes[..<slash], bytes[(slash + 1)...])
}

/// Calls `body` with `path` as a C string, which takes no memory of the heap unless it is long.
func withCPath<Result>(_ path: some Collection<UInt8>, _ body: (UnsafePointer<CChar>) -> Result) -> Result {
    let count = path.count
    return withUnsafeTemporaryAllocation(of: CChar.self, capacity: count + 1) { text in
        UnsafeMutableRawBufferPointer(text).copyBytes(from: path)
        text[count] = 0
        guard let base = text.baseAddress else { preconditionFailure("a C string has its zero byte at least") }
        return body(base)
    }
}

/// A raw path for people.
func display(_ path: some Collection<UInt8>) -> String { "/" + String(decoding: path, as: UTF8.self) }
