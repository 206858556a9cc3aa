internal import Archive
internal import Files
internal import Glibc
internal import OCI
internal import Processes
internal import Tasks
internal import Transfer

/// Unpacks a tar archive, compressed or not, as `ADD` does.
///
/// Blocks its thread.
struct ArchiveUnpacker {
    let tree: RootedTree
    let owner: FileActions.Owner?
    let quota: WriteQuota
    /// The device files that got an empty placeholder, as in `CopiedContents.files`; nil creates real ones.
    var devices: [[UInt8]: LayerEntry.Kind]?
    var isUntrusted = DiskWrite.account?.isUntrusted == true

    /// The memory of `xz` for an untrusted scope, outside any cgroup; `xz -9` needs 65 MiB, and bzip2 at most 4 MB.
    private static let untrustedMemory = "128MiB"
    private static let searchPath = ["/usr/bin", "/bin", "/usr/local/bin"]
    /// The longest time without output of `xz` or `bzip2`.
    private static let idleTimeout = Duration.seconds(300)
    /// The number of bytes that `ArchiveCompression` inspects.
    private static let signatureBytes = 6

    /// Unpacks the file into the directory `target`; returns false without changes if it is not an archive.
    mutating func unpack(_ file: FileDescriptor, named name: String, into target: String) throws -> Bool {
        let head: [UInt8] = (try? file.bytes(at: 0, count: Self.signatureBytes, name: name)) ?? []
        do {
            switch ArchiveCompression(startOf: head) {
            case .gzip, .zstd, nil: return try extract(OpenFile(file, path: name), .detected, into: target)
            case .bzip2: return try extract(file, by: "bzip2", name, into: target)
            case .xz: return try extract(file, by: "xz", name, into: target)
            }
        } catch let error as ArchiveError {
            throw OperationError.invalid(error.text(for: name))
        }
    }

    /// Unpacks a stream; returns false without changes if it does not start with a tar header.
    private mutating func extract(_ file: OpenFile, _ form: ArchiveStream.Form, into target: String) throws -> Bool {
        let stream = ArchiveStream(file, form, checkCancellation: quota.checkCancellation)
        // Only tar archives are unpacked; any other compressed file, even a corrupt one, is copied unchanged.
        do {
            guard TarReader.isHeader(try stream.start(TarReader.blockBytes)) else { return false }
        } catch is ArchiveError {
            return false
        }
        try tree.makeDirectories(target, mode: 0o755, owner: owner)
        // The target is the archive's root, so its links cannot reach the rest of the tree.
        let directory = try tree.open(target, O_RDONLY | O_DIRECTORY)
        var extractor = TarExtractor(tree: try RootedTree(directory.procPath), owner: owner, quota: quota)
        if devices != nil { extractor.devices = [:] }
        try extractor.extract(stream)
        let slash = UInt8(ascii: "/")
        let prefix = try tree.resolve(target).components.flatMap { $0 + [slash] }
        for (path, kind) in extractor.devices ?? [:] { devices?[prefix + path.drop { $0 == slash }] = kind }
        try stream.finish()
        return true
    }

    /// Unpacks a file that the external program `name` decompresses.
    private mutating func extract(
        _ file: FileDescriptor, by name: String, _ shown: String, into target: String
    ) throws -> Bool {
        guard let program = ChildProcess.findProgram(name, in: Self.searchPath) else {
            throw OperationError.unsupported(
                "unpacking \(name) archives needs the program \(name); install it on the node")
        }
        // `-q` omits warnings, which could fill the pipe.
        let limit = isUntrusted && name == "xz" ? ["-q", "--memlimit-decompress=\(Self.untrustedMemory)"] : []
        let output = try Pipe(blocksReads: true)
        let errors = limit.isEmpty ? nil : try Pipe()
        let process = try ChildProcess(
            [program, "-d", "-c"] + limit, input: file, output: output.writing, errors: errors?.writing)
        output.closeWriting()
        errors?.closeWriting()
        let stream = OpenFile(output.reading, path: "\(shown) from \(name)", idleTimeout: Self.idleTimeout)
        let isUnpacked = Result { try extract(stream, .plain, into: target) }
        if (try? isUnpacked.get()) != true { process.kill() }
        let code = process.wait()
        // Without this error, the archive would be copied like a damaged one.
        var message = [UInt8](repeating: 0, count: 1 << 12)
        if let errors { _ = read(errors.reading.number, &message, message.count) }
        guard !String(decoding: message, as: UTF8.self).contains("Memory usage limit") else {
            throw OperationError.invalid(
                "\(shown) needs more memory than the \(Self.untrustedMemory) that xz has in an untrusted scope; "
                    + "compress it with a smaller dictionary, or unpack it with RUN")
        }
        guard try isUnpacked.get() else { return false }
        guard code == 0 else {
            throw OperationError.invalid("\(shown): \(name) exited with code \(code); is the archive damaged?")
        }
        return true
    }
}
