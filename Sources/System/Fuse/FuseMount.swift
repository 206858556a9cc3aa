internal import CFuse
internal import Files
internal import Glibc
internal import Synchronization
internal import Tasks

/// The files of a `FuseMount`, which never change; the root directory has inode 1.
package protocol FuseFiles: Sendable {
    /// Returns the inode of a directory's entry, if it exists.
    func inode(named name: [UInt8], in directory: UInt64) -> UInt64?

    /// Returns the size of a regular file in bytes; nil for a directory.
    func size(of inode: UInt64) -> Int64?

    /// Returns all bytes of a range within a file; after nil, the reader waits until the mount is closed.
    func read(_ range: Range<Int64>, of inode: UInt64) async -> [UInt8]?
}

/// A read-only FUSE file system that this process serves; its files can be opened by name, but are not listed.
///
/// It needs CAP_SYS_ADMIN. The owner must call `close`, and unmount the path.
package final class FuseMount: Sendable {
    private let socket: FileDescriptor
    /// Keeps the file system alive after it has been unmounted.
    private let root: FileDescriptor
    private let sending = Mutex(())

    /// Whether this process can open the kernel's FUSE device.
    package static var isAvailable: Bool { (try? FileDescriptor.open("/dev/fuse", O_RDWR)) != nil }

    /// Mounts the file system on the directory `path`.
    ///
    /// - Throws: `SystemError`.
    package init(at path: String) throws {
        var ends: [Int32] = [-1, -1]
        let type = Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue)
        guard socketpair(AF_UNIX, type, 0, &ends) == 0 else { throw SystemError("socketpair", path, code: errno) }
        socket = FileDescriptor(ends[0])
        let code = fuse_relay_start(path, ends[1])
        Glibc.close(ends[1])
        guard code == 0 else { throw SystemError("mount FUSE", path, code: code) }
        root = try FileDescriptor.open(path, __O_PATH)
    }

    /// Answers the kernel's requests, at most 64 at once, until the mount is closed.
    package func serve(_ files: some FuseFiles) async {
        let (reads, continuation) = AsyncStream.makeStream(of: fuse_relay_request.self)
        BlockingThread.detach { [self] in
            defer { continuation.finish() }
            var request = fuse_relay_request()
            let length = MemoryLayout.size(ofValue: request)
            while (try? withUnsafeMutableBytes(of: &request) { try socket.read(into: $0, name: "FUSE") }) == length {
                var inode: UInt64? = request.inode
                if request.operation == fuse_relay_read {
                    continuation.yield(request)
                    continue
                } else if request.operation == fuse_relay_lookup {
                    let name = withUnsafeBytes(of: request.name) { Array($0.prefix { $0 != 0 }) }
                    inode = files.inode(named: name, in: request.inode)
                }
                send(.init(id: request.id, length: 0, inode: inode ?? 0, size: inode.flatMap(files.size) ?? -1))
            }
        }
        await withDiscardingTaskGroup { group in
            for await request in reads {
                let range = (request.offset..<request.offset + request.length)
                    .clamped(to: 0..<(files.size(of: request.inode) ?? 0))
                group.addTask { [self] in
                    guard let bytes = await files.read(range, of: request.inode) else { return }
                    send(.init(id: request.id, length: UInt32(bytes.count), inode: 0, size: 0), bytes)
                }
            }
            close()
            group.cancelAll()
        }
    }

    /// The relay always reads, so this blocks only for the copy.
    private func send(_ reply: fuse_relay_reply, _ bytes: [UInt8] = []) {
        var rest = (withUnsafeBytes(of: reply) { Array($0) } + bytes)[...]
        sending.withLock { _ in
            while !rest.isEmpty {
                let count = rest.withUnsafeBytes {
                    Glibc.send(socket.number, $0.baseAddress, $0.count, Int32(MSG_NOSIGNAL))
                }
                guard count > 0 || errno == EINTR else { return close() }
                rest = rest.dropFirst(max(0, count))
            }
        }
    }

    /// Whether the kernel still has its connection, and so has failed no request; blocks its thread.
    package var isConnected: Bool {
        var status = statvfs()
        return fstatvfs(root.number, &status) == 0
    }

    /// Makes all pending and later requests fail.
    package func close() { shutdown(socket.number, Int32(SHUT_RDWR)) }
}
