internal import Glibc

/// A plain lock for state that libnghttp2 calls back into, so that no value can be borrowed over the calls.
///
/// A pthread mutex: thread sanitizer sees it.
// @unchecked: the mutex is made for threads.
final class ConnectionLock: @unchecked Sendable {
    private let mutex = UnsafeMutablePointer<pthread_mutex_t>.allocate(capacity: 1)

    init() {
        mutex.initialize(to: pthread_mutex_t())
        pthread_mutex_init(mutex, nil)
    }

    deinit {
        pthread_mutex_destroy(mutex)
        mutex.deallocate()
    }

    func lock() { pthread_mutex_lock(mutex) }
    func unlock() { pthread_mutex_unlock(mutex) }
}
