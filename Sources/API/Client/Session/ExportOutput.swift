internal import Foundation
internal import Glibc
internal import GoFormats
internal import Synchronization

/// The destination of one exporter's bytes.
///
/// If the build fails, it is released without a call to `finish`.
protocol ExportOutput {
    func write(_ data: Data) throws
    func finish() throws
}

/// A file that appears under its name only when it is complete.
final class AtomicFileOutput: ExportOutput {
    private let path: String
    private let temporaryPath: String
    private let file: FileHandle
    private var isFinished = false

    init(_ path: String) throws {
        self.path = path
        // A device or pipe is written to, not replaced.
        let isSpecial =
            (try? FileManager.default.attributesOfItem(atPath: path)[.type] as? FileAttributeType)
            .map { $0 != .typeRegular } ?? false
        temporaryPath = isSpecial ? path : path + ".peerbuild-\(getpid())"
        let descriptor = open(temporaryPath, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o666)
        guard descriptor >= 0 else {
            throw OutputError.cannotWrite(temporaryPath, reason: String(cString: strerror(errno)))
        }
        file = FileHandle(fileDescriptor: descriptor, closeOnDealloc: true)
    }

    deinit {
        if !isFinished, temporaryPath != path { unlink(temporaryPath) }
    }

    func write(_ data: Data) throws { try file.write(contentsOf: data) }

    func finish() throws {
        try file.close()
        if temporaryPath != path, rename(temporaryPath, path) != 0 {
            throw OutputError.cannotWrite(path, reason: String(cString: strerror(errno)))
        }
        isFinished = true
    }
}

/// Writes a result to standard output.
struct StandardOutput: ExportOutput {
    /// Whether output has started.
    ///
    /// It cannot be taken back, so the build must not fail over afterwards.
    static let hasBegun = Atomic(false)

    func write(_ data: Data) throws {
        Self.hasBegun.store(true, ordering: .relaxed)
        try FileHandle.standardOutput.write(contentsOf: data)
    }

    func finish() throws {}
}

/// Loads an image into a Docker engine with `docker load`.
final class DockerLoad: ExportOutput {
    /// The longest wait for the engine to read more, or to unpack the image, which may have many gigabytes.
    private static let idleTimeout = Duration.seconds(3_600)

    private let program: ClientProgram
    private let log: FileHandle

    init(into engine: DockerEngine) throws {
        log = try FileHandle.temporary()
        program = try ClientProgram(engine.command(["load", "--quiet"]), timeout: Self.idleTimeout, log: log)
    }

    func write(_ data: Data) throws {
        do { try program.write(data) } catch {
            throw OutputError.dockerLoad(error is ClientProgram.Failure ? "\(error)" : try close().text)
        }
    }

    func finish() throws {
        let (status, text) = try close()
        // With the containerd image store, newer engines report a missing layer and still exit with 0.
        guard status == 0, !text.contains("Error unpacking image") else { throw OutputError.dockerLoad(text) }
        try? FileHandle.standardError.write(contentsOf: Data(text.utf8))
    }

    /// Ends the input, waits for the process, and returns its exit code and what it has printed.
    private func close() throws -> (status: Int32, text: String) {
        let status: Int32
        do { status = try program.wait() } catch { throw OutputError.dockerLoad("\(error)") }
        return (status, try log.wholeText())
    }
}

enum OutputError: Error, Hashable, CustomStringConvertible {
    case cannotWrite(String, reason: String)
    case dockerLoad(String)
    case missingLayers

    /// Creates a directory and its parents.
    static func makeDirectory(_ path: String) throws(OutputError) {
        var partial = GoPath.isAbsolute(path) ? "" : "."
        for component in GoPath.components(path) {
            partial += "/" + component
            guard mkdir(partial, 0o777) == 0 || errno == EEXIST else {
                throw .cannotWrite(partial, reason: String(cString: strerror(errno)))
            }
        }
    }

    var description: String {
        switch self {
        case .cannotWrite(let path, let reason): "cannot write the build's result to \(path): \(reason)"
        case .dockerLoad(let output):
            "`docker load` failed (\(output.trimmingCharacters(in: .whitespacesAndNewlines))); is Docker running here? "
                + "To write the image to a file, use -o type=docker,dest=FILE"
        case .missingLayers: "Docker does not have all layers of the loaded image; build it again"
        }
    }
}
