internal import CLinux
internal import Files
internal import Glibc

/// Mounts and unmounts overlays.
enum OverlayMount {
    /// Mounts at `target`.
    ///
    /// All paths but `base` are relative to it; `lowers` has the uppermost first.
    static func mount(
        base: String, lowers: [String], upper: String?, work: String?, target: String, links: String
    ) throws(SnapshotError) {
        var strings: [UnsafeMutablePointer<CChar>?] = []
        defer { for string in strings { free(string) } }
        func copy(_ text: String?) -> UnsafePointer<CChar>? {
            guard let text else { return nil }
            let copied = strdup(text)
            strings.append(copied)
            return UnsafePointer(copied)
        }
        let lowerPointers = lowers.map(copy)
        var stage: UnsafePointer<CChar>?
        let code = lowerPointers.withUnsafeBufferPointer { pointers in
            var overlay = linux_overlay(
                base: copy(base), lowers: pointers.baseAddress, lower_count: pointers.count, upper: copy(upper),
                work: copy(work), target: copy(target), links: copy(links),
                has_user_marks: UserNamespace.current == nil ? 0 : 1)
            return linux_mount_overlay(&overlay, &stage)
        }
        guard code == 0 else {
            let call = stage.map { String(cString: $0) } ?? "mount"
            throw .failed("overlay \(call)", base + "/" + target, code: code)
        }
    }

    /// Unmounts, lazily when someone is still inside.
    static func unmount(_ path: String) throws(SnapshotError) {
        let code = path.withCString { linux_unmount($0) }
        guard code == 0 || code == EINVAL || code == ENOENT else { throw .failed("umount2", path, code: code) }
    }

    /// Mount points below `root` in this mount namespace, latest first.
    static func mounts(below root: String) throws(SnapshotError) -> [String] {
        guard let file = fopen("/proc/self/mountinfo", "re") else { throw .last("open", "/proc/self/mountinfo") }
        defer { fclose(file) }
        var line: UnsafeMutablePointer<CChar>?
        var capacity = 0
        defer { free(line) }
        var found: [String] = []
        while getline(&line, &capacity, file) > 0 {
            guard let line else { break }
            // "36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw": the fifth field is the mount point.
            let fields = String(cString: line).split(separator: " ", maxSplits: 5)
            guard fields.count > 4 else { continue }
            let path = unescaped(fields[4])
            if path.hasPrefix(root + "/") { found.append(path) }
        }
        return found.reversed()
    }

    /// Space, tab, newline and backslash are `\040` and so on in mountinfo.
    private static func unescaped(_ text: Substring) -> String {
        let bytes = Array(text.utf8)
        var result: [UInt8] = []
        var index = 0
        while index < bytes.count {
            if bytes[index] == UInt8(ascii: "\\"), index + 3 < bytes.count,
                let code = UInt8(String(decoding: bytes[(index + 1)...(index + 3)], as: UTF8.self), radix: 8)
            {
                result.append(code)
                index += 4
            } else {
                result.append(bytes[index])
                index += 1
            }
        }
        return String(decoding: result, as: UTF8.self)
    }
}
