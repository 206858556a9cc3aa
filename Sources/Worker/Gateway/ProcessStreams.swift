internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Sockets
internal import Synchronization

/// The write end of a process's standard input, which can be closed while other references to it exist.
final class InputEnd: Sendable {
    /// Valid until `close`.
    let number: Int32
    private let owned: Mutex<FileDescriptor?>

    init(_ descriptor: FileDescriptor) {
        number = descriptor.number
        owned = Mutex(descriptor)
    }

    /// Nil after `close`.
    var descriptor: FileDescriptor? { owned.withLock { $0 } }

    func close() { owned.withLock { $0 = nil } }
}

/// Both ends of a new process's standard streams; the runtime's ends close when this value is destroyed.
struct ProcessStreams {
    let input: FileDescriptor
    let output: FileDescriptor
    let errors: FileDescriptor
    let own: ProcessPump.Streams

    /// Connects unrequested streams to `/dev/null`; a terminal arrives later through a socket in the bundle.
    init(_ request: ProcessRequest, in bundle: String, name: String) throws(SystemError) {
        let nowhere = try FileDescriptor.open("/dev/null", O_RDWR)
        var own = ProcessPump.Streams()
        var ends = [nowhere, nowhere, nowhere]
        if request.hasTerminal {
            own.console = try UnixListener(directory: bundle, name: Self.consoleName(name))
        } else {
            if request.descriptors.contains(0) {
                // Programs expect their standard input to block.
                let pipe = try Pipe(blocksReads: true)
                _ = fcntl(pipe.writing.number, F_SETFL, O_NONBLOCK)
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
}
