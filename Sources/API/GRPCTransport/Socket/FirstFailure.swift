internal import Synchronization

/// Why a connection broke: of its two directions the first one to fail knows.
final class FirstFailure: Sendable {
    private let first = Mutex<String?>(nil)

    var text: String? { first.withLock { $0 } }

    func note(_ error: any Error) {
        guard !(error is CancellationError) else { return }
        first.withLock { if $0 == nil { $0 = "\(error)" } }
    }
}
