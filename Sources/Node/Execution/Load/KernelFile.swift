internal import Files
internal import Glibc

/// Reads and parses text files in `/proc` and `/sys`.
package enum KernelFile {
    /// The maximum number of bytes read; only the first line of `/proc/stat` is needed.
    private static let bytesMax = 16_384
    private static let kibibyteShift = 10

    /// Returns a file's text, truncated to 16 KiB; nil if it is missing, empty or unreadable.
    package static func content(of path: String) -> String? {
        guard let file = try? FileDescriptor.open(path, O_RDONLY) else { return nil }
        let bytes = [UInt8](unsafeUninitializedCapacity: bytesMax) { buffer, count in
            guard let start = buffer.baseAddress else { return }
            while count < buffer.count {
                let taken = Glibc.read(file.number, start + count, buffer.count - count)
                guard taken > 0 else { return }
                count += taken
            }
        }
        return bytes.isEmpty ? nil : String(decoding: bytes, as: UTF8.self)
    }

    /// Parses a file that holds one number; returns nil for anything else, such as the `max` of an unlimited cgroup.
    static func number(_ text: String) -> UInt64? { text.split { $0.isWhitespace }.first.flatMap { UInt64($0) } }

    /// Returns the number in the line `NAME NUMBER`, the format of `memory.stat`.
    static func number(named name: String, in text: String) -> UInt64? {
        for line in text.utf8.split(separator: UInt8(ascii: "\n")) where line.starts(with: name.utf8) {
            let fields = Substring(line).split { $0.isWhitespace }
            if fields.count > 1, fields[0] == name { return UInt64(fields[1]) }
        }
        return nil
    }

    /// Returns `MemAvailable` of `/proc/meminfo` (proc_meminfo(5)) in bytes: the memory available without swapping.
    static func memoryAvailable(meminfo text: String) -> UInt64? {
        number(named: "MemAvailable:", in: text).map { $0 << kibibyteShift }
    }
}
