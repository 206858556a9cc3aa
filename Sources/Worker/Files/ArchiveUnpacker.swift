internal import Archive
internal import Files
internal import Glibc
internal import OCI
internal import Processes

/// Unpacks a tar archive, compressed or not, as `ADD` does.
///
/// Blocks its thread.
struct ArchiveUnpacker {
    let tree: RootedTree
    let owner: FileActions.Owner?
    let quota: WriteQuota

    private static let searchPath = ["/usr/bin", "/bin", "/usr/local/bin"]
    /// The number of bytes that `ArchiveCompression` inspects.
    private static let signatureBytes = 6

    /// Unpacks the file into the directory `target`; returns false without changes if it is not an archive.
    func unpack(_ source: RootedTree, _ location: RootedTree.Location, into target: String) throws -> Bool {
        let file = try source.open(location, O_RDONLY | O_NONBLOCK)
        var head = [UInt8](repeating: 0, count: Self.signatureBytes)
        let count = pread(file.number, &head, head.count, 0)
        do {
            switch ArchiveCompression(startOf: head.prefix(max(0, count))) {
            case .gzip, .zstd, nil: return try extract(ArchiveStream(OpenFile(file, path: location.text)), into: target)
            case .bzip2: return try extract(file, by: "bzip2", location.text, into: target)
            case .xz: return try extract(file, by: "xz", location.text, into: target)
            }
        } catch let error as ArchiveError {
            throw OperationError.invalid(error.text(for: location.text))
        }
    }

    /// Unpacks a stream; returns false without changes if it does not start with a tar header.
    private func extract(_ stream: ArchiveStream, into target: String) throws -> Bool {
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
        try extractor.extract(stream)
        try stream.finish()
        return true
    }

    /// Unpacks a file that the external program `name` decompresses.
    private func extract(
        _ file: FileDescriptor, by name: String, _ shown: String, into target: String
    ) throws -> Bool {
        let (process, output) = try startDecompressor(name, file)
        var isOver = false
        defer {
            if !isOver {
                process.kill()
                process.wait()
            }
        }
        guard try extract(ArchiveStream(OpenFile(output, path: shown), .plain), into: target) else { return false }
        let code = process.wait()
        isOver = true
        guard code == 0 else {
            throw OperationError.invalid("\(shown): \(name) exited with code \(code); is the archive damaged?")
        }
        return true
    }

    /// Starts a program that decompresses `file`, and returns it with the read end of its output.
    private func startDecompressor(
        _ name: String, _ file: FileDescriptor
    ) throws -> (process: ChildProcess, output: FileDescriptor) {
        guard let program = ChildProcess.findProgram(name, in: Self.searchPath) else {
            throw OperationError.unsupported(
                "unpacking \(name) archives needs the program \(name); install it on the node")
        }
        let pipe = try Pipe(blocksReads: true)
        let process = try ChildProcess([program, "-d", "-c"], input: file, output: pipe.writing)
        pipe.closeWriting()
        return (process, pipe.reading)
    }
}
