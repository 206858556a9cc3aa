internal import Foundation
internal import Glibc

extension FileHandle {
    /// Returns an unlinked temporary file with `bytes`, positioned at its start.
    ///
    /// Unlike a pipe to or from a child process, it never blocks and raises no SIGPIPE.
    static func temporary(holding bytes: [UInt8] = []) throws -> FileHandle {
        guard let stream = tmpfile() else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EIO) }
        defer { fclose(stream) }
        let handle = FileHandle(fileDescriptor: dup(fileno(stream)), closeOnDealloc: true)
        try handle.write(contentsOf: Data(bytes))
        try handle.seek(toOffset: 0)
        return handle
    }

    /// Reads the file from its start.
    func wholeText() throws -> String {
        try seek(toOffset: 0)
        return String(decoding: try readToEnd() ?? Data(), as: UTF8.self)
    }
}
