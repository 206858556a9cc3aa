internal import Foundation

/// The program's code that has run while the node started, most of it for the only time.
enum StartupCode {
    /// A node that serves clients still tries its runtime and joins its cluster for a moment.
    private static let startTime = Duration.seconds(2)

    /// Takes the code out of the node's resident memory; each page that runs again comes back from the page cache.
    ///
    /// The kernel maps the neighbours of each page that is touched, so the start leaves nearly all code of the program and its
    /// libraries mapped. Unmapped pages are the first that the kernel gives to steps.
    static func release() async throws {
        try await Task.sleep(for: startTime)
        let maps = (try? String(contentsOfFile: "/proc/self/maps", encoding: .utf8)) ?? ""
        // "START-END PERMISSIONS OFFSET DEVICE INODE PATH" (proc(5)). Nothing has written to code that comes from a file.
        for fields in maps.split(separator: "\n").map({ $0.split(separator: " ") })
        where fields.count > 5 && fields[1] == "r-xp" && fields[5].hasPrefix("/") {
            let ends = fields[0].split(separator: "-").compactMap { UInt($0, radix: 16) }
            guard ends.count == 2 else { continue }
            madvise(UnsafeMutableRawPointer(bitPattern: ends[0]), Int(ends[1] - ends[0]), MADV_DONTNEED)
        }
    }
}
