internal import Files
internal import Glibc
internal import Tasks

/// Threads for work that changes them for good.
package enum DisposableThread {
    /// Runs `body` on a new thread that does nothing afterwards, and waits for it.
    package static func run<Value: Sendable>(_ body: @escaping @Sendable () throws -> Value) throws -> Value {
        let caller = pthread_self()
        return try BlockingThread.begin {
            Result<Value, any Error> {
                guard pthread_self() != caller else { throw SystemError("start a thread", code: EAGAIN) }
                return try body()
            }
        }.wait().get()
    }
}
