internal import CLinux
package import Files

/// Receives the system calls that a seccomp filter intercepts (seccomp_unotify(2)).
package struct SeccompListener: Sendable {
    /// A system call that is blocked until the listener responds.
    package struct Call: Sendable {
        fileprivate let id: UInt64
        package let pid: UInt32
        /// An `AUDIT_ARCH_*` value.
        package let architecture: UInt32
        package let number: Int32
    }

    /// Readable when a call has been intercepted.
    package let descriptor: FileDescriptor

    /// Permanently installs a classic BPF program on the calling thread and on all processes that it starts.
    package init(installing program: [UInt64]) throws(SystemError) {
        descriptor = try .checked(linux_watch_calls(program, program.count), "seccomp", "")
    }

    /// Returns the next call, or nil if its process has died; `descriptor` must be readable.
    package func next() -> Call? {
        var call = linux_stopped_call()
        guard linux_next_call(descriptor.number, &call) == 0 else { return nil }
        return Call(id: call.id, pid: call.pid, architecture: call.architecture, number: call.number)
    }

    /// Makes a call fail with an `errno` value.
    package func fail(_ call: Call, with code: Int32) { linux_fail_call(descriptor.number, call.id, code) }
}
