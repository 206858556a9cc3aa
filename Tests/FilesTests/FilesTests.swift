internal import Glibc
internal import Synchronization
internal import Testing

@testable import Files

/// A new directory that is removed with the test.
private final class Directory {
    let path: String
    private static let numbers = Atomic<Int>(0)

    init() {
        let base = getenv("TMPDIR").map { String(cString: $0) } ?? "/var/tmp"
        path = base + "/peerbuild-files-\(getpid())-\(Self.numbers.add(1, ordering: .relaxed).newValue)"
        mkdir(path, 0o700)
    }

    deinit { FileTree.remove(path) }

    func holds(_ name: String) -> Bool { access(path + "/" + name, F_OK) == 0 }
}

@Suite struct FilesTests {
    @Test func `a system error message ends with the lower-case errno text`() {
        #expect(SystemError("open", "/x", code: ENOENT).description == "open /x: no such file or directory")
        #expect(SystemError("pipe2", code: EMFILE).description == "pipe2: too many open files")
        #expect(SystemError("write", "/x", code: ENOSPC).isDiskFull)
    }

    @Test func `the mount table has unescaped mount points and file system types`() {
        let text = "36 35 98:0 / /a\\040b rw master:1 - ext4 /dev/root rw\n37 36 0:9 / /c rw - overlay overlay rw\n"
        let entries = MountTable.parse(Array(text.utf8)).map { [$0.mountPoint, $0.fileSystemType] }
        #expect(entries == [["/a b", "ext4"], ["/c", "overlay"]])
    }

    @Test func `a location whose parent has become a link has no status and no target`() throws {
        let (directory, outside) = (Directory(), Directory())
        #expect(symlink("marker", outside.path + "/link") == 0)
        let tree = try RootedTree(directory.path)
        try tree.makeDirectories("/a/b", mode: 0o755, owner: (getuid(), getgid()))
        let location = try tree.resolve("/a/b/link")
        #expect(location.existing == 2)
        #expect(rmdir(directory.path + "/a/b") == 0 && symlink(outside.path, directory.path + "/a/b") == 0)
        #expect(tree.status(location) == nil)
        #expect(throws: SystemError.self) { try tree.readLink(location) }
        #expect(try tree.readLink(location.parent) == Array(outside.path.utf8))
        withExtendedLifetime((directory, outside)) {}
    }

    @Test func `a walk finds every branch of a deep tree whose names are not UTF-8`() throws {
        let directory = Directory()
        var current = try FileDescriptor.open(directory.path, O_RDONLY)
        let middle = [CChar](repeating: -100, count: 50) + [0]
        for _ in 0..<100 {
            for name in [[1, 0], middle, [-1, 0]] { #expect(mkdirat(current.number, name, 0o700) == 0) }
            #expect(mkdirat(current.number, "\u{1}/d", 0o700) == 0)
            current = try current.open(entry: middle, O_RDONLY, shown: "level")
        }
        try current.open(entry: "file", O_WRONLY | O_CREAT, mode: 0o600, shown: "file")
            .writeAll([UInt8](repeating: 1, count: 1 << 16), name: "file")
        var (count, blocks) = (0, 0)
        FileTree.walk(directory.path) { _, _, status in (count, blocks) = (count + 1, blocks + status.st_blocks) }
        #expect(count == 401)
        #expect(TreeDiskUsage(of: directory.path).bytes >= blocks * 512)
        withExtendedLifetime(directory) {}
    }

    @Test func `an attribute that does not fit into its file is not a full disk`() throws {
        let directory = Directory()
        let value = [UInt8](repeating: 1, count: 60_000)
        do throws(SystemError) {
            try ExtendedAttributes.set("user.marker", to: value, at: directory.path, shown: "directory")
        } catch {
            #expect(!error.isDiskFull)
        }
        withExtendedLifetime(directory) {}
    }

    @Test func `a recorded number of uses that cannot grow is ignored`() throws {
        let directory = Directory()
        try? ExtendedAttributes.set(
            UserNamespace.attributePrefix + "use", to: Array("1 1 \(Int64.max)".utf8), at: directory.path, shown: "")
        PersistentDirectory(path: directory.path).recordUse("marker", at: 2)
        #expect(try #require(PersistentDirectory(path: directory.path).usage).uses <= 1)
        withExtendedLifetime(directory) {}
    }

    @Test func `a rooted tree refuses a path with a zero byte`() throws {
        let directory = Directory()
        let tree = try RootedTree(directory.path)
        #expect(throws: SystemError.self) { try tree.resolve("a\0b") }
        #expect(tree.status(.init(components: [Array(".\0".utf8)], existing: 1)) == nil)
        withExtendedLifetime(directory) {}
    }

    @Test(arguments: [O_RDONLY, O_WRONLY | O_CREAT | O_TRUNC])
    func `a rooted tree opens files but no devices`(flags: Int32) throws {
        let tree = try RootedTree("/dev")
        #expect(throws: SystemError.self) { try tree.open("null", flags) }
        #expect(throws: SystemError.self) { try tree.open(tree.resolve("null"), flags) }
        let directory = Directory()
        _ = try RootedTree(directory.path).open("file", O_WRONLY | O_CREAT, mode: 0o600)
        #expect(try RootedTree(directory.path).open("file", flags).status?.isRegularFile == true)
        withExtendedLifetime(directory) {}
    }

    @Test func `a path that is not UTF-8 is reported neither as another one nor with its place on the host`() throws {
        let directory = Directory()
        let name: [CChar] = [-1, 0]
        let file = try FileDescriptor.open(directory.path, O_RDONLY)
            .open(entry: name, O_WRONLY | O_CREAT, mode: 0o600, shown: "file")
        #expect(throws: SystemError("open", "file", code: EILSEQ)) { try file.currentPath(shown: "file") }
        try #require(symlink(name, directory.path + "/link") == 0)
        #expect(throws: SystemError("open", "link", code: EILSEQ)) {
            try RootedTree(directory.path).realPath(of: "link", wantsDirectory: false)
        }
        withExtendedLifetime(directory) {}
    }

    @Test func `a copy of a sparse file has the same bytes, and a short source is an error`() throws {
        let directory = Directory()
        func create(_ name: String) throws -> FileDescriptor {
            try FileDescriptor.open(directory.path + "/" + name, O_RDWR | O_CREAT, mode: 0o600)
        }
        let (source, target) = (try create("source"), try create("target"))
        #expect(pwrite(source.number, "data", 4, 1 << 20) == 4)
        #expect(ftruncate(source.number, 2 << 20) == 0)
        try source.copy(to: target, size: 2 << 20, name: "target")
        // The search for holes has moved the file position.
        #expect(lseek(source.number, 0, SEEK_SET) == 0)
        let isEqual = try target.readAll(bytesMax: 4 << 20, name: "") == source.readAll(bytesMax: 4 << 20, name: "")
        #expect(isEqual)
        #expect(throws: SystemError("read", "target", code: ENODATA)) {
            try source.copyBuffered(0..<(3 << 20), to: target, name: "target")
        }
    }

    @Test func `symbolic links cannot escape a rooted tree`() throws {
        let directory = Directory()
        let tree = try RootedTree(directory.path)
        #expect(symlink("/etc", directory.path + "/absolute") == 0)
        #expect(symlink("../../../../usr", directory.path + "/upwards") == 0)
        try tree.makeDirectories("/absolute/made", mode: 0o755, owner: (getuid(), getgid()))
        try tree.makeDirectories("/upwards/../upwards/made", mode: 0o755, owner: (getuid(), getgid()))
        #expect(directory.holds("etc/made") && directory.holds("usr/made"))
        #expect(try tree.resolve("/absolute/none").text == "/etc/none")
        #expect(try tree.resolve("/absolute", followsLast: false).text == "/absolute")
        let error = #expect(throws: SystemError.self) { try tree.open("/absolute/passwd", O_RDONLY) }
        #expect(error == SystemError("open", "/absolute/passwd", code: ENOENT))
    }

    @Test func `a large directory is listed completely and in order`() throws {
        let directory = Directory()
        let names = (0..<2_000).map { "a name that is not short \($0)" }
        for name in names.reversed() { #expect(mkdir(directory.path + "/" + name, 0o700) == 0) }
        #expect(DirectoryListing.names(directory.path) == names.sorted())
        #expect(DirectoryListing.names(directory.path + "/none") == nil)
    }

    @Test func `a directory that is removed while open is listed as empty`() throws {
        let directory = Directory()
        #expect(mkdir(directory.path + "/gone", 0o700) == 0)
        let open = try FileDescriptor.open(directory.path + "/gone", O_RDONLY | O_DIRECTORY)
        #expect(rmdir(directory.path + "/gone") == 0)
        #expect(try DirectoryListing.names(in: open, shown: "gone").isEmpty)
    }

    @Test func `removing a tree does not follow symbolic links`() throws {
        let (kept, removed) = (Directory(), Directory())
        #expect(mkdir(kept.path + "/inside", 0o700) == 0 && mkdir(removed.path + "/below", 0o700) == 0)
        #expect(symlink(kept.path, removed.path + "/below/link") == 0)
        #expect(FileTree.remove(removed.path) == nil)
        #expect(access(removed.path, F_OK) != 0 && kept.holds("inside"))
        #expect(FileTree.remove(removed.path) == nil)
        #expect(FileTree.remove("/proc/self")?.path == "/proc/self")
    }

    @Test func `a directory entry is removed recursively`() throws {
        let directory = Directory()
        let holder = try FileDescriptor.open(directory.path, O_RDONLY | O_DIRECTORY)
        var path = directory.path + "/top"
        for _ in 0..<300 {
            #expect(mkdir(path, 0o700) == 0 && mkdir(path + "/empty", 0o700) == 0)
            try FileDescriptor.open(path + "/file", O_WRONLY | O_CREAT, mode: 0o600).writeAll([1], name: path)
            path += "/d"
        }
        #expect(symlink("top", directory.path + "/link") == 0)
        try FileTree.remove(Array("link".utf8CString), in: holder, shown: "/link")
        #expect(directory.holds("top") && !directory.holds("link"))
        try FileTree.remove(Array("top".utf8CString), in: holder, shown: "/top")
        #expect(try DirectoryListing.names(in: holder, shown: "/").isEmpty)
    }

    /// A step can create such a tree, and it must not prevent the node's next start.
    @Test func `a tree deeper than the descriptor limit is removed`() throws {
        let directory = Directory()
        #expect(mkdir(directory.path + "/top", 0o700) == 0)
        var last = try FileDescriptor.open(directory.path + "/top", O_RDONLY | O_DIRECTORY)
        for _ in 0..<1_000 {
            #expect(mkdirat(last.number, "d", 0o700) == 0 && mkdirat(last.number, "e", 0o700) == 0)
            last = try last.open(beneath: "d", O_RDONLY | O_DIRECTORY, shown: "d")
        }
        var limit = rlimit()
        #expect(getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit) == 0)
        let usual = limit
        // Earlier tests in this process may have left descriptors open.
        limit.rlim_cur = rlim_t(try #require(DirectoryListing.names("/proc/self/fd")).count) + 200
        #expect(setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit) == 0)
        defer { withUnsafePointer(to: usual) { _ = setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), $0) } }
        #expect(FileTree.remove(directory.path + "/top") == nil)
        #expect(!directory.holds("top"))
    }

    @Test func `opening beneath a directory rejects symbolic links and parent references`() throws {
        let directory = Directory()
        #expect(mkdir(directory.path + "/inside", 0o700) == 0)
        #expect(symlink("inside", directory.path + "/link") == 0)
        let holder = try FileDescriptor.open(directory.path, O_RDONLY | O_DIRECTORY)
        try holder.open(beneath: "inside/file", O_WRONLY | O_CREAT, mode: 0o600, shown: "").writeAll([1, 2], name: "")
        #expect(directory.holds("inside/file"))
        let file = try holder.open(beneath: "inside/file", O_RDONLY, shown: "")
        var bytes: [UInt8] = [0, 0, 0]
        let count = try bytes.withUnsafeMutableBytes { try file.read(into: $0, at: 1, name: "") }
        #expect(count == 1 && bytes == [2, 0, 0])
        let error = #expect(throws: SystemError.self) {
            _ = try holder.open(beneath: "link/file", O_RDONLY, shown: "/link/file")
        }
        #expect(error == SystemError("open", "/link/file", code: ELOOP))
        #expect(throws: SystemError.self) { _ = try holder.open(beneath: "../inside", O_RDONLY, shown: "") }
    }
}
