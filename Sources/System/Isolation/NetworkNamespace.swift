internal import CLinux
package import Files
internal import Glibc

/// A network namespace without a name: it lives as long as this object, or as processes that run in it.
///
/// So nothing of it outlives a node that is killed, and neither do the links that lead out of it.
package final class NetworkNamespace: Sendable {
    package let descriptor: FileDescriptor

    private init(_ descriptor: FileDescriptor) { self.descriptor = descriptor }

    /// Where programs find it while this process runs.
    package var path: String { "/proc/\(getpid())/fd/\(descriptor.number)" }

    /// The one in which this process runs.
    package static func ofThisProcess() throws(SystemError) -> NetworkNamespace { try open("/proc/self/ns/net") }

    /// A new one, with a loopback interface that is down.
    package static func make() throws -> NetworkNamespace {
        // A thread of a rootless node cannot return to the machine's network.
        try DisposableThread.run {
            let code = linux_leave_network()
            guard code == 0 else { throw SystemError("unshare the network", code: -code) }
            return try open("/proc/thread-self/ns/net")
        }
    }

    /// Runs `body` on a thread in this namespace: its sockets, its files in `/proc` and its child processes belong here.
    package func run<Value: Sendable>(_ body: @escaping @Sendable () throws -> Value) throws -> Value {
        try DisposableThread.run { [self] in
            let code = linux_enter_network(descriptor.number)
            guard code == 0 else { throw SystemError("setns", path, code: -code) }
            return try body()
        }
    }

    private static func open(_ path: String) throws(SystemError) -> NetworkNamespace {
        NetworkNamespace(try FileDescriptor.open(path, O_RDONLY))
    }
}
