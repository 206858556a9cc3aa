internal import CUV

/// A job for libuv's thread pool, which retains itself until it is done.
// @unchecked: libuv orders the accesses by the loop's thread and the pool's thread.
final class OffloadedWork: @unchecked Sendable {
    private let pointer = UnsafeMutablePointer<uv_work_t>.allocate(capacity: 1)
    private let work: @Sendable () -> Void
    private let done: @Sendable () -> Void

    init(work: @escaping @Sendable () -> Void, done: @escaping @Sendable () -> Void) {
        self.work = work
        self.done = done
    }

    deinit { pointer.deallocate() }

    /// Queues the job; returns false if that failed, in which case neither closure is called.
    func queue(on loop: UnsafeMutablePointer<uv_loop_t>) -> Bool {
        pointer.pointee.data = Unmanaged.passRetained(self).toOpaque()
        let status = uv_queue_work(
            loop, pointer,
            { request in
                guard let data = request?.pointee.data else { return }
                Unmanaged<OffloadedWork>.fromOpaque(data).takeUnretainedValue().work()
            },
            { request, _ in
                guard let data = request?.pointee.data else { return }
                Unmanaged<OffloadedWork>.fromOpaque(data).takeRetainedValue().done()
            })
        guard status != 0 else { return true }
        Unmanaged.passUnretained(self).release()
        return false
    }
}
