internal import CUV
internal import Glibc

/// State protected by a pthread mutex.
///
/// Thread Sanitizer does not recognize `Synchronization.Mutex`, and the loop's queue orders all cross-thread accesses
/// here.
// @unchecked: `state` is accessed only under the lock.
final class LoopLock<State>: @unchecked Sendable {
    private let mutex = UnsafeMutablePointer<pthread_mutex_t>.allocate(capacity: 1)
    private var state: State

    init(_ state: State) {
        self.state = state
        mutex.initialize(to: pthread_mutex_t())
        pthread_mutex_init(mutex, nil)
    }

    deinit {
        pthread_mutex_destroy(mutex)
        mutex.deallocate()
    }

    func withLock<Result>(_ body: (inout State) -> Result) -> Result {
        pthread_mutex_lock(mutex)
        defer { pthread_mutex_unlock(mutex) }
        return body(&state)
    }
}
