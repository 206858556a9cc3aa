internal import CLinux
internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Synchronization

/// Our end of a process's input, which has to be closed while others still know it.
final class InputEnd: Sendable {
    /// Good until `close`.
    let number: Int32
    private let descriptor: Mutex<FileDescriptor?>

    init(_ descriptor: FileDescriptor) {
        number = descriptor.number
        self.descriptor = Mutex(descriptor)
    }

    func close() { descriptor.withLock { $0 = nil } }
}

/// Both ends of what a new process reads and writes; the runtime's close with this value.
struct ProcessStreams {
    let input: FileDescriptor
    let output: FileDescriptor
    let errors: FileDescriptor
    let own: ProcessPump.Streams

    /// What the client did not ask for leads nowhere; a terminal comes later, over a socket in the bundle.
    init(_ request: ProcessRequest, in bundle: String, name: String) throws(SystemError) {
        let nowhere = try FileDescriptor.open("/dev/null", O_RDWR)
        var own = ProcessPump.Streams()
        var ends = [nowhere, nowhere, nowhere]
        if request.hasTerminal {
            own.console = try BundleSocket(directory: bundle, name: Self.consoleName(name))
        } else {
            if request.descriptors.contains(0) {
                let pipe = try Self.inputPipe()
                ends[0] = pipe.reading
                own.input = InputEnd(pipe.writing)
            }
            for stream in 1...2 where request.descriptors.contains(UInt32(stream)) {
                let pipe = try Pipe()
                ends[stream] = pipe.writing
                own.outputs.append((stream, pipe.reading))
            }
        }
        (input, output, errors) = (ends[0], ends[1], ends[2])
        self.own = own
    }

    static func consoleName(_ name: String) -> String { "\(name).console" }

    /// A pipe whose writing end does not block; programs expect that the other one does.
    private static func inputPipe() throws(SystemError) -> (reading: FileDescriptor, writing: FileDescriptor) {
        var ends: [Int32] = [-1, -1]
        let code = linux_pipe(&ends)
        guard code == 0 else { throw SystemError("pipe2", code: -code) }
        _ = fcntl(ends[1], F_SETFL, O_NONBLOCK)
        return (FileDescriptor(ends[0]), FileDescriptor(ends[1]))
    }
}
