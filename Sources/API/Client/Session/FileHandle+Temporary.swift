internal import Foundation
internal import Glibc

extension FileHandle {
    /// Returns an unlinked temporary file.
    ///
    /// Unlike a pipe to or from a child process, it never blocks and raises no SIGPIPE.
    static func temporary() throws -> FileHandle {
        guard let stream = tmpfile() else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EIO) }
        defer { fclose(stream) }
        return FileHandle(fileDescriptor: dup(fileno(stream)), closeOnDealloc: true)
    }

    /// Reads the file from its start.
    func wholeText() throws -> String {
        try seek(toOffset: 0)
        return String(decoding: try readToEnd() ?? Data(), as: UTF8.self)
    }
}
