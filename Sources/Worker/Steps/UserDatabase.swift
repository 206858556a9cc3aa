internal import Files
internal import Glibc

/// The users and groups of a root file system (passwd(5), group(5)).
struct UserDatabase {
    /// The maximum size of a passwd or group file.
    static let bytesMax = 8 << 20

    struct User {
        var name: String
        var uid: UInt32
        var gid: UInt32
        var home: String
    }

    private struct Group {
        var name: String
        var gid: UInt32
        var members: [String]
    }

    private var users: [User] = []
    private var groups: [Group] = []

    /// Reads `/etc/passwd` and `/etc/group` inside the tree; a missing file counts as empty.
    init(of tree: RootedTree) throws {
        for fields in try Self.lines(of: "/etc/passwd", in: tree) where fields.count >= 6 {
            guard let uid = UInt32(fields[2]), let gid = UInt32(fields[3]) else { continue }
            users.append(User(name: fields[0], uid: uid, gid: gid, home: fields[5].isEmpty ? "/" : fields[5]))
        }
        for fields in try Self.lines(of: "/etc/group", in: tree) where fields.count >= 3 {
            guard let gid = UInt32(fields[2]) else { continue }
            let members = fields.count > 3 ? fields[3].split(separator: ",").map(String.init) : []
            groups.append(Group(name: fields[0], gid: gid, members: members))
        }
    }

    func user(named name: String) -> User? { users.first { $0.name == name } }
    func user(id: UInt32) -> User? { users.first { $0.uid == id } }
    func group(named name: String) -> UInt32? { groups.first { $0.name == name }?.gid }
    func groups(ofMember name: String) -> [UInt32] { groups.filter { $0.members.contains(name) }.map(\.gid) }

    /// Returns the fields of each line of a small file, following links inside the tree; none if it does not exist.
    private static func lines(of path: String, in tree: RootedTree) throws -> [[String]] {
        let file: FileDescriptor
        do throws(SystemError) {
            // O_NONBLOCK keeps a FIFO at this path from blocking the thread.
            file = try tree.open(path, O_RDONLY | O_NONBLOCK)
        } catch {
            guard error.code == ENOENT || error.code == ENOTDIR else { throw error }
            return []
        }
        // A device node in the image would refer to a device of the host.
        guard file.status?.isRegularFile == true else {
            throw OperationError.invalid("\(path) is not a regular file")
        }
        guard let content = try file.readAll(bytesMax: bytesMax, name: path) else {
            throw OperationError.tooLarge(path, bytesMax: bytesMax)
        }
        return content.split(separator: UInt8(ascii: "\n")).map { line in
            String(decoding: line.dropLast(line.last == UInt8(ascii: "\r") ? 1 : 0), as: UTF8.self)
                .split(separator: ":", omittingEmptySubsequences: false).map(String.init)
        }
    }
}
