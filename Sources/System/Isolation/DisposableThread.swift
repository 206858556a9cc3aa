internal import Files
internal import Glibc
internal import Tasks

/// Runs work that changes its thread permanently, such as entering a namespace.
package enum DisposableThread {
    /// Runs `body` on a new thread that exits afterwards, and waits for it.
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
