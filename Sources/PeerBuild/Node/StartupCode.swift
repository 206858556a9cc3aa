internal import Foundation

/// The program's code that has run while the node started, most of it for the only time.
enum StartupCode {
    /// Takes the code out of the node's resident memory; each page that runs again comes back from the page cache.
    ///
    /// The kernel maps the neighbours of each page that is touched, so the start leaves nearly all code of the program and its
    /// libraries mapped. Unmapped pages are the first that the kernel gives to steps.
    static func release() {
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
