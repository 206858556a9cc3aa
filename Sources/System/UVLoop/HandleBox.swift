internal import CUV

/// The memory of one libuv handle, kept until libuv's close callback has run.
///
/// The handle's `data` field retains the box while it is open. Both the owner and the loop's shutdown may close it, in
/// any order.
// @unchecked: all members are used only on the loop's thread, except `release()`.
class HandleBox: @unchecked Sendable {
    let loop: LoopThread
    private var memory: UnsafeMutableRawPointer?

    init(loop: LoopThread, kind: uv_handle_type) {
        self.loop = loop
        memory = .allocate(byteCount: uv_handle_size(kind), alignment: 16)
    }

    deinit { memory?.deallocate() }

    /// Returns the handle, or nil once it is closed.
    func pointer<Handle>(as type: Handle.Type) -> UnsafeMutablePointer<Handle>? {
        guard let memory, uv_is_closing(Self.handle(memory)) == 0 else { return nil }
        return memory.assumingMemoryBound(to: type)
    }

    /// Initializes the handle; `initialize` is the `uv_…_init` call.
    ///
    /// The handle is closed again if `configure` fails.
    func open<Handle>(
        as type: Handle.Type, call: String,
        _ initialize: (UnsafeMutablePointer<uv_loop_t>, UnsafeMutablePointer<Handle>) -> Int32,
        then configure: (UnsafeMutablePointer<Handle>) throws(UVError) -> Void = { _ in }
    ) throws(UVError) {
        precondition(loop.isCurrent, "\(call) outside the loop's thread")
        guard !loop.isStopping else { throw .stopping(call) }
        guard let memory else { preconditionFailure("\(call) on a closed handle") }
        try UVError.check(initialize(loop.pointer, memory.assumingMemoryBound(to: type)), call)
        Self.handle(memory).pointee.data = Unmanaged.passRetained(self).toOpaque()
        loop.handleOpened()
        do { try configure(memory.assumingMemoryBound(to: type)) } catch {
            close()
            throw error
        }
    }

    /// Closes the handle if it is open; must be called on the loop's thread.
    final func close() {
        guard let memory, uv_is_closing(Self.handle(memory)) == 0, Self.handle(memory).pointee.data != nil else {
            return
        }
        uv_close(Self.handle(memory)) { handle in
            guard let handle, let data = handle.pointee.data else { return }
            let box = Unmanaged<HandleBox>.fromOpaque(data).takeRetainedValue()
            box.memory?.deallocate()
            box.memory = nil
            box.loop.handleClosed()
            box.closed()
        }
    }

    /// Called after the handle has closed, to release callbacks that may retain the owner.
    func closed() {}

    /// Closes the handle from any thread.
    final func release() {
        if loop.isCurrent {
            close()
        } else {
            loop.perform { self.close() }
        }
    }

    /// Returns the box for a handle's `data` field.
    static func of<Box: HandleBox>(_ data: UnsafeMutableRawPointer?, as type: Box.Type) -> Box? {
        guard let data else { return nil }
        return Unmanaged<HandleBox>.fromOpaque(data).takeUnretainedValue() as? Box
    }

    private static func handle(_ memory: UnsafeMutableRawPointer) -> UnsafeMutablePointer<uv_handle_t> {
        memory.assumingMemoryBound(to: uv_handle_t.self)
    }
}
