internal import CUV

/// A libuv timer that stops and closes when it is destroyed.
package struct LoopTimer: ~Copyable {
    private let box: TimerBox

    /// Creates a stopped timer; must be called on the loop's thread.
    package init(loop: LoopThread, fire: @escaping @Sendable () -> Void) throws(UVError) {
        let box = TimerBox(loop: loop, kind: UV_TIMER)
        box.fire = fire
        try box.open(as: uv_timer_t.self, call: "uv_timer_init", uv_timer_init)
        self.box = box
    }

    deinit { box.release() }

    /// Fires after `delay`, replacing any earlier schedule.
    package func start(after delay: Duration) throws(UVError) {
        guard let timer = box.pointer(as: uv_timer_t.self) else { throw .stopping("uv_timer_start") }
        let milliseconds: UInt64 = UInt64(clamping: delay.attoseconds / 1_000_000_000_000_000)
        let status = uv_timer_start(
            timer, { HandleBox.of($0?.pointee.data, as: TimerBox.self)?.fire?() }, milliseconds, 0)
        try UVError.check(status, "uv_timer_start")
    }
}

private final class TimerBox: HandleBox, @unchecked Sendable {
    var fire: (@Sendable () -> Void)?

    override func closed() { fire = nil }
}
