internal import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Transfer

/// A built-in step that makes every kind of change to its root file system, and the layer that it must give.
struct SelfTestStep {
    private static let programName = "self-test"
    /// `/tmp` is empty, because some runtimes cover it with a tmpfs only then.
    private static let baseDirectories = ["dev", "etc", "proc", "sys", "tmp", "replaced"]
    private static let baseFiles = ["etc/hosts", "etc/resolv.conf", "changed", "deleted", "replaced/old"]
    /// The content of the files of the base, and what the step appends to a file.
    private static let line = Array("peerbuild self-test\n".utf8)
    /// `cap_net_bind_service=ep`, in revision 2 of capabilities(7).
    private static let capability = ExtendedAttribute(
        name: Array("security.capability".utf8), value: [1, 0, 0, 2, 0, 4] + [UInt8](repeating: 0, count: 14))
    private static let userAttribute = ExtendedAttribute(name: Array("user.self-test".utf8), value: line)
    private static let root = SystemCallProgram.Argument.number(AT_FDCWD)

    private(set) var program = SystemCallProgram()
    private(set) var expected: [LayerEntry] = []

    /// Writes the step's root file system, with the program, into an empty directory.
    init(writingBaseTo base: String) throws {
        for name in Self.baseDirectories {
            try SystemError.check(mkdir("\(base)/\(name)", 0o755), "mkdir", "\(base)/\(name)")
            chmod("\(base)/\(name)", 0o755)
        }
        for name in Self.baseFiles { try RunDirectory.write(Self.line, to: "\(base)/\(name)", mode: 0o644) }
        // tmpfs has no user attributes before Linux 6.6, and buildkitd runs there too.
        try ExtendedAttributes.setIfSupported("user.self-test", to: [], at: base + "/deleted", shown: base)
        let hasUserAttributes =
            (try? ExtendedAttributes.value(of: "user.self-test", at: base + "/deleted", shown: base)) != nil
        addChanges(attributes: hasUserAttributes ? [Self.capability, Self.userAttribute] : [Self.capability])
        try RunDirectory.write(program.file, to: "\(base)/\(Self.programName)", mode: 0o755)
        // Fixed times make the layer identical for every run.
        for name in Self.baseDirectories + Self.baseFiles + [Self.programName] {
            utimensat(AT_FDCWD, "\(base)/\(name)", [timespec(), timespec()], 0)
        }
    }

    var operation: Pb_ExecOp {
        var root = Pb_Mount()
        root.dest = "/"
        var op = Pb_ExecOp()
        op.mounts = [root]
        op.meta.args = ["/" + Self.programName]
        op.meta.cwd = "/"
        // A rootless node without an uplink rejects only steps that need a network.
        if UserNamespace.current != nil { op.network = .none }
        return op
    }

    /// Describes how a layer differs from the expected one; empty if it is right.
    func differences(in layer: LayerManifest) -> [String] {
        let missing = expected.filter { layer.entry(at: $0.path) == nil }.map(\.displayPath)
        var differences = missing.isEmpty ? [] : ["changes are lost at " + missing.joined(separator: ", ")]
        for found in layer.entries {
            guard let wanted = expected.first(where: { $0.path == found.path }) else {
                differences.append("\(found.displayPath) is changed, but not by the step")
                continue
            }
            if found.kind != wanted.kind { differences.append("\(found.displayPath) has the wrong type or content") }
            for (actual, right) in zip(Self.metadata(found), Self.metadata(wanted)) where actual != right {
                differences.append("\(found.displayPath) has \(actual) instead of \(right)")
            }
        }
        return differences
    }

    private static func metadata(_ entry: LayerEntry) -> [String] {
        // Security modules, such as SELinux and IMA, label every file.
        let attributes = entry.attributes.filter {
            $0.name == capability.name || !$0.name.starts(with: "security.".utf8)
        }
        let names = attributes.map { attribute in
            String(decoding: attribute.name, as: UTF8.self)
                + ([capability, userAttribute].contains(attribute) ? "" : "=\(attribute.value)")
        }
        return [
            "mode " + String(entry.mode, radix: 8), "owner \(entry.uid):\(entry.gid)",
            "mtime \(entry.modified.seconds)", "attributes [\(names.joined(separator: ", "))]",
        ]
    }

    private mutating func addChanges(attributes: [ExtendedAttribute]) {
        for (path, content) in [("changed", Self.line + Self.line), ("tmp/new", Self.line), ("new", Self.line)] {
            // The file then gets descriptor 0, whatever others the runtime has left open.
            program.call("close", on: path, 0)
            program.call("openat", on: path, Self.root, .text(path), .number(O_WRONLY | O_CREAT | O_APPEND), 0o666)
            program.call("write", on: path, 0, .bytes(Self.line), .number(Int32(Self.line.count)))
            expect(path, 0o644, .file(size: Int64(content.count), content: ChunkedContent(whole: Digest.of(content))))
        }
        var file = expected.removeLast()
        program.call("fchown", on: "new", 0, 1, 2)
        file.uid = 1
        file.gid = 2
        program.call("fchmod", on: "new", 0, 0o4750)
        file.mode = 0o4750
        for item in attributes {
            program.call(
                "fsetxattr", on: "new", 0, .bytes(item.name), .bytes(item.value), .number(Int32(item.value.count)))
        }
        file.attributes = attributes
        expected.append(file)

        program.call("linkat", on: "new-link", Self.root, .text("new"), Self.root, .text("new-link"))
        file.kind = .hardlink(target: file.path)
        file.path = Array("new-link".utf8)
        expected.append(file)
        program.call("symlinkat", on: "symlink", .text("new"), Self.root, .text("symlink"))
        expect("symlink", 0o777, .symlink(target: Array("new".utf8)))
        program.call("mknodat", on: "fifo", Self.root, .text("fifo"), .number(Int32(S_IFIFO) | 0o640))
        expect("fifo", 0o640, .fifo)
        program.call("fchmodat", on: "tmp", Self.root, .text("tmp"), 0o1777)
        expect("tmp", 0o1777, .directory(isOpaque: false))

        for path in ["deleted", "replaced/old"] {
            program.call("unlinkat", on: path, Self.root, .text(path))
            expected.append(.whiteout(Array(path.utf8)))
        }
        program.call("unlinkat", on: "replaced", Self.root, .text("replaced"), .number(AT_REMOVEDIR))
        program.call("mkdirat", on: "replaced", Self.root, .text("replaced"), 0o777)
        expect("replaced", 0o755, .directory(isOpaque: false))

        let epoch = [UInt8](repeating: 0, count: 2 * MemoryLayout<timespec>.stride)
        for entry in expected where !entry.isWhiteout {
            let path = String(decoding: entry.path, as: UTF8.self)
            program.call("utimensat", on: path, Self.root, .text(path), .bytes(epoch), .number(AT_SYMLINK_NOFOLLOW))
        }
    }

    private mutating func expect(_ path: String, _ mode: UInt16, _ kind: LayerEntry.Kind) {
        expected.append(LayerEntry(path: Array(path.utf8), mode: mode, kind: kind))
    }
}
