internal import CLinux
package import Files
internal import Glibc

/// An anonymous network namespace, which exists as long as this object or a process in it.
///
/// If the node is killed, the kernel therefore removes the namespace and its veth links.
package final class NetworkNamespace: Sendable {
    package let descriptor: FileDescriptor

    private init(_ descriptor: FileDescriptor) { self.descriptor = descriptor }

    /// The path at which other programs can open the namespace while this process runs.
    package var path: String { "/proc/\(getpid())/fd/\(descriptor.number)" }

    /// Returns the namespace of this process.
    package static func ofThisProcess() throws(SystemError) -> NetworkNamespace { try open("/proc/self/ns/net") }

    /// Creates a namespace whose loopback interface is down.
    package static func make() throws -> NetworkNamespace {
        // A thread of a rootless node cannot return to the host's network namespace.
        try DisposableThread.run {
            let code = linux_leave_network()
            guard code == 0 else { throw SystemError("unshare the network", code: -code) }
            return try open("/proc/thread-self/ns/net")
        }
    }

    /// Runs `body` on a thread in this namespace, which then applies to its sockets, `/proc` files and child processes.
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
