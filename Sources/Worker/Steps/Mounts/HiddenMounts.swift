internal import Files
internal import Glibc

/// Mounts that an OCI runtime must not see on a node with control groups v1 beside a v2 hierarchy with controllers.
///
/// crun 1.8 refuses such a node. Detached in a mount namespace of its own, the v2 hierarchy is out of its sight; the
/// overlays of other steps go with it, as a namespace that keeps them would keep them alive after they are unmounted.
enum HiddenMounts {
    private static let table = "/proc/self/mountinfo"
    private static let bytesMax = 16 << 20

    /// A rootless node may not detach that hierarchy, so it covers it in its own mount namespace.
    static func coverWithoutRoot() {
        guard UserNamespace.current != nil, ControlGroups.isHybridWithControllers else { return }
        mount("tmpfs", "\(ControlGroups.root)/unified", "tmpfs", UInt(MS_RDONLY), nil)
    }

    /// Nil where nothing has to be hidden, which is every node with one kind of hierarchy.
    static func paths(keeping kept: [String]) throws -> [String]? {
        guard ControlGroups.isHybridWithControllers, UserNamespace.current == nil else { return nil }
        let file = try FileDescriptor.open(table, O_RDONLY)
        guard let content = try file.readAll(bytesMax: bytesMax, name: table) else {
            throw OperationError.tooLarge(table, bytesMax: bytesMax)
        }
        var paths = ["\(ControlGroups.root)/unified"]
        for line in content.split(separator: UInt8(ascii: "\n")) {
            // "ID PARENT DEVICE ROOT PATH OPTIONS [TAG...] - TYPE SOURCE OPTIONS" (proc(5))
            let fields = line.split(separator: UInt8(ascii: " "))
            guard let dash = fields.dropFirst(6).firstIndex(where: { $0.elementsEqual("-".utf8) }),
                fields[(dash + 1)...].first?.elementsEqual("overlay".utf8) == true
            else { continue }
            let path = String(decoding: fields[4], as: UTF8.self)
            if path != "/", !kept.contains(where: { $0 == path || $0.hasPrefix(path + "/") }) { paths.append(path) }
        }
        return paths
    }
}
