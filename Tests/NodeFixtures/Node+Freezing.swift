import Dispatch
import Tasks
import Wire

@testable import Daemon

extension Node {
    /// Blocks the node's event loop while `body` runs, so that only its kernel answers.
    func whileFrozen(_ body: () async throws -> Void) async throws {
        let (began, end) = (Promise<Void>(), DispatchSemaphore(value: 0))
        async let _: Void = peers.links.freeze(began, until: end)
        defer { end.signal() }
        try await began.value
        try await body()
    }
}

extension PeerLinks {
    fileprivate func freeze(_ began: Promise<Void>, until end: DispatchSemaphore) {
        began.fulfil(())
        end.wait()
    }
}
