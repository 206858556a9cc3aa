internal import Foundation
package import GoFormats

extension TextFile {
    /// The size of the largest file that people write by hand, or of a bundle of certificates.
    private static let bytesMax: Int = 4 << 20

    /// Reads a text file or a pipe, with line feeds as its line ends.
    package static func read(_ path: String, hasFreeText: Bool = false) throws(TextFileError) -> String {
        let descriptor: Int32 = open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else { throw unreadable(path, String(cString: strerror(errno))) }
        let data: Data?
        do {
            data = try FileHandle(fileDescriptor: descriptor, closeOnDealloc: true).read(upToCount: bytesMax + 1)
        } catch {
            throw unreadable(path, "it is not a file")
        }
        guard data?.count ?? 0 <= bytesMax else { throw unreadable(path, "it has more than \(bytesMax) bytes") }
        return try lines(of: Array(data ?? Data()), named: path, hasFreeText: hasFreeText).joined(separator: "\n")
    }

    /// Like `read`, but returns nil if nothing has that path; a file that cannot be read is still an error.
    package static func readIfPresent(_ path: String) throws(TextFileError) -> String? {
        if access(path, F_OK) != 0, errno == ENOENT || errno == ENOTDIR { return nil }
        return try read(path)
    }

    private static func unreadable(_ path: String, _ reason: String) -> TextFileError {
        TextFileError(file: path, line: nil, cause: .unreadable(reason: reason))
    }
}
