internal import CLinux
internal import Files
internal import Glibc
internal import IPAddresses

/// The other end of a TCP connection within one network namespace.
struct PeerSocket {
    private typealias Endpoint = (address: IPAddress, port: UInt16)

    /// Enough for a million sockets.
    private static let tableBytesMax: Int = 256 << 20
    /// A read of the table can miss an entry while other sockets close.
    private static let attemptsMax: Int = 2

    /// The user who has created it.
    let user: UInt32
    let inode: UInt64

    /// Fails if the other end is elsewhere, or no process has it open any more.
    init?(of connection: Int32) {
        guard let own = IPAddress.local(of: connection), let peer = IPAddress.peer(of: connection) else { return nil }
        // An IPv6 socket can connect to an IPv4 address.
        let tables: [(name: String, addressBytes: Int)] = (peer.address.isIPv4 ? [("tcp", 4)] : []) + [("tcp6", 16)]
        for _ in 0..<Self.attemptsMax {
            for (name, addressBytes) in tables {
                let ends: String = ": \(Self.text(peer, addressBytes)) \(Self.text(own, addressBytes)) "
                // proc_net(5). A closed socket is listed with user 0 and inode 0.
                guard let fields = Self.fields(after: ends, in: "/proc/net/" + name), fields.count > 6,
                    let user = UInt32(fields[4]), let inode = UInt64(fields[6]), inode != 0
                else { continue }
                self.user = user
                self.inode = inode
                return
            }
        }
        return nil
    }

    /// Formats an endpoint as the kernel's table does: hexadecimal, the address as words in the host's byte order.
    private static func text(_ endpoint: Endpoint, _ addressBytes: Int) -> String {
        func hex(_ number: UInt32, digits: Int) -> String {
            let text: String = String(number, radix: 16, uppercase: true)
            return String(repeating: "0", count: digits - text.count) + text
        }
        let mappedPrefix: [UInt8] = Array(repeating: 0, count: 10) + [0xFF, 0xFF]
        let bytes: [UInt8] = Array((mappedPrefix + endpoint.address.bytes).suffix(addressBytes))
        let words: [UInt32] = stride(from: 0, to: addressBytes, by: 4).map { offset in
            bytes.withUnsafeBytes { $0.loadUnaligned(fromByteOffset: offset, as: UInt32.self) }
        }
        return words.map { hex($0, digits: 8) }.joined() + ":" + hex(UInt32(endpoint.port), digits: 4)
    }

    /// Returns the rest of the first line that contains `text`.
    private static func fields(after text: String, in path: String) -> [Substring]? {
        guard let table = try? FileDescriptor.open(path, O_RDONLY).readAll(bytesMax: tableBytesMax, name: path) else {
            return nil
        }
        return (table + [0]).withUnsafeBytes { bytes in
            guard let start = bytes.baseAddress?.assumingMemoryBound(to: CChar.self) else { return nil }
            return restOfLine(after: text, in: start)?.split(separator: " ")
        }
    }
}

/// Returns what follows the first `key` in a C string, up to the end of that line.
private func restOfLine(after key: String, in text: UnsafePointer<CChar>) -> String? {
    guard let found = strstr(text, key) else { return nil }
    let rest: UnsafeMutablePointer<CChar> = found + key.utf8.count
    return String(decoding: UnsafeRawBufferPointer(start: rest, count: Int(strcspn(rest, "\n"))), as: UTF8.self)
}

/// A process that has a `PeerSocket` open, and runs as its user.
struct PeerProcess {
    private let user: UInt32
    private let groups: Set<UInt32>
    private let root: FileDescriptor

    /// Fails if this process can inspect no such process.
    init?(holding socket: PeerSocket) {
        let link: [UInt8] = Array("socket:[\(socket.inode)]".utf8)
        // Most clients are young.
        for id in (DirectoryListing.names("/proc") ?? []).compactMap({ Int32($0) }).sorted(by: >) {
            // The descriptor keeps naming this process if another one gets its ID.
            guard let process = try? FileDescriptor.open("/proc/\(id)", O_RDONLY | O_DIRECTORY) else { continue }
            defer { withExtendedLifetime(process) {} }
            guard let status = FileDescriptor.text(at: process.procPath + "/status"),
                Self.numbers("Uid", in: status).last == socket.user, Self.hasDescriptor(link, in: process),
                let root = try? process.open(entry: "root", linux_o_path, shown: "")
            else { continue }
            user = socket.user
            groups = Set(Self.numbers("Gid", in: status).suffix(1) + Self.numbers("Groups", in: status))
            self.root = root
            return
        }
        return nil
    }

    /// Returns the numbers of a line of proc_pid_status(5); the last user and group are those for file access.
    private static func numbers(_ name: String, in status: String) -> [UInt32] {
        let line: String = restOfLine(after: "\n\(name):", in: status) ?? ""
        return line.split(whereSeparator: \.isWhitespace).compactMap { UInt32($0) }
    }

    private static func hasDescriptor(_ link: [UInt8], in process: FileDescriptor) -> Bool {
        guard let descriptors = try? process.open(entry: "fd", O_RDONLY | O_DIRECTORY, shown: ""),
            let names = try? DirectoryListing.names(in: descriptors, shown: "")
        else { return false }
        return names.contains { (try? descriptors.readLink($0.cString, shown: "")) == link }
    }

    /// Whether it has the root directory of this process.
    var hasOwnRoot: Bool { Self.isSame(root.status, stat.of("/")) }

    /// Whether it finds the same socket at `path`, and the modes of that and of its directories let it connect.
    func mayConnect(to path: String) -> Bool {
        guard let resolved = realpath(path, nil) else { return false }
        defer { free(resolved) }
        var file: FileDescriptor = root
        for name in String(cString: resolved).split(separator: "/") {
            // An absolute link in a step's file system would lead back to the root directory of this process.
            guard permits(S_IXOTH, file.status),
                let next = try? file.open(entry: String(name), linux_o_path | O_NOFOLLOW, shown: "")
            else { return false }
            file = next
        }
        return Self.isSame(file.status, stat.of(path, followingLinks: true)) && permits(S_IWOTH, file.status)
    }

    /// `access` is the bit for others.
    private func permits(_ access: mode_t, _ file: stat?) -> Bool {
        guard let file else { return false }
        if user == 0 { return true }
        if file.st_uid == user { return file.st_mode & (access << 6) != 0 }
        if groups.contains(file.st_gid) { return file.st_mode & (access << 3) != 0 }
        return file.st_mode & access != 0
    }

    private static func isSame(_ first: stat?, _ second: stat?) -> Bool {
        guard let first, let second else { return false }
        return first.st_dev == second.st_dev && first.st_ino == second.st_ino
    }
}
