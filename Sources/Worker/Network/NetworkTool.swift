internal import Files
internal import Glibc
internal import Processes

/// Runs a program that configures the kernel's networking, such as `ip` or `nft`, with a script as input.
struct NetworkTool: Sendable {
    private static let directories = ["/usr/sbin", "/sbin", "/usr/bin", "/bin", "/usr/local/sbin", "/usr/local/bin"]
    /// A run takes milliseconds, unless another program holds a lock of the firewall.
    private static let limits = SupervisedProgram.Limits(
        timeout: .seconds(60), idleTimeout: .seconds(60), outputBytesMax: 4 << 20)

    let path: String
    /// Options that make it read a script from standard input.
    let options: [String]
    /// The directory for temporary script files; a script may not fit into a pipe.
    let directory: String

    /// Fails if the program is not installed.
    init?(_ name: String, options: [String], directory: String) {
        guard let found = Self.find(name) else { return nil }
        path = found
        self.options = options
        self.directory = directory
    }

    static func find(_ name: String) -> String? { ChildProcess.findProgram(name, in: directories) }

    /// Runs the lines in the calling thread's network namespace and returns the output; errors include the program's
    /// message.
    @discardableResult
    func run(_ lines: [String]) throws -> String {
        var template = Array("\(directory)/network-XXXXXX".utf8CString)
        let number = mkstemp(&template)
        guard number >= 0 else { throw SystemError("mkstemp in", directory, code: errno) }
        let file = String(nulTerminated: template)
        let script = FileDescriptor(number)
        unlink(file)
        try script.writeAll(Array(lines.map { $0 + "\n" }.joined().utf8), name: file)
        lseek(number, 0, SEEK_SET)
        var errors: [UInt8] = []
        let (end, output) = try SupervisedProgram.run(
            [path] + options, environment: ["LC_ALL=C"], directory: directory, limits: Self.limits, input: script,
            cancellation: CancellationSignal(),
            onErrorOutput: { if errors.count < Self.limits.outputBytesMax { errors += $0 } })
        let printed = String(decoding: errors + output, as: UTF8.self)
        switch end {
        case .exited(0): return printed
        case .exited(let code):
            throw OperationError.invalid(
                "\(path): \(printed.split(separator: "\n").first ?? "no error message") (exit code \(code))")
        case .outputTooLarge: throw OperationError.tooLarge(path, bytesMax: Self.limits.outputBytesMax)
        case .timedOut, .idleTimedOut, .cancelled: throw SystemError("wait for", path, code: ETIMEDOUT)
        }
    }
}
