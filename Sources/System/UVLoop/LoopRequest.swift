internal import CUV

/// A libuv request in flight, such as a write; it retains itself until its callback has run.
final class LoopRequest {
    /// What a `uv_work_t` runs on the thread pool.
    private let work: (() -> Void)?
    private let completed: (Int32) -> Void

    private init(work: (() -> Void)?, _ completed: @escaping (Int32) -> Void) {
        self.work = work
        self.completed = completed
    }

    /// Allocates a request and passes it to `submit`, whose C callback must call `finish`.
    ///
    /// - Returns: The status of `submit`. If it is not 0, `completed` is never called.
    static func start<Request>(
        _ type: Request.Type, work: (() -> Void)? = nil, submit: (UnsafeMutablePointer<Request>) -> Int32,
        completed: @escaping (UnsafeMutablePointer<Request>, _ status: Int32) -> Void
    ) -> Int32 {
        let pointer = UnsafeMutablePointer<Request>.allocate(capacity: 1)
        let request = Unmanaged.passRetained(
            LoopRequest(work: work) { status in
                completed(pointer, status)
                pointer.deallocate()
            })
        uv_req_set_data(UnsafeMutableRawPointer(pointer).assumingMemoryBound(to: uv_req_t.self), request.toOpaque())
        let status = submit(pointer)
        if status != 0 {
            request.release()
            pointer.deallocate()
        }
        return status
    }

    /// Runs the work of the request whose `data` field is given.
    static func work(_ data: UnsafeMutableRawPointer?) {
        if let data { Unmanaged<LoopRequest>.fromOpaque(data).takeUnretainedValue().work?() }
    }

    /// Completes and frees the request whose `data` field is given.
    static func finish(_ data: UnsafeMutableRawPointer?, _ status: Int32) {
        if let data { Unmanaged<LoopRequest>.fromOpaque(data).takeRetainedValue().completed(status) }
    }
}
