internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import Synchronization
internal import Tasks

/// The pushes of `peerbuild image push` at this node, which `status` lists and `cancel` stops like builds.
///
/// Each belongs to a call, so the limit on calls bounds their number.
final class RunningPushes: Sendable {
    private struct Push {
        let scope: CacheScope
        let started = UnixTime.seconds
        let cancelled = Promise<Void>()
    }

    private let pushes = Mutex<[String: Push]>([:])

    /// Runs a push of a client in `scope`.
    ///
    /// - Throws: `Cancelled` if `cancel` stops it.
    func run(in scope: CacheScope, _ operation: @escaping @Sendable () async throws -> Void) async throws {
        let (reference, push) = ("push-" + UUID().uuidString.lowercased(), Push(scope: scope))
        pushes.withLock { $0[reference] = push }
        defer { pushes.withLock { $0[reference] = nil } }
        try await firstToEnd(operation) {
            try await push.cancelled.value
            throw RPCError(code: .cancelled, message: "the push was stopped with `peerbuild cancel`")
        }
    }

    func views(for viewer: BuildViewer) -> [BuildView] {
        pushes.withLock { $0 }.filter { viewer.sees($0.value.scope) }.map { reference, push in
            var view = BuildView()
            (view.ref, view.started) = (reference, Timestamp(seconds: push.started).rfc3339)
            return view
        }.sorted { ($0.started, $0.ref) < ($1.started, $1.ref) }
    }

    /// Stops a push; returns whether the viewer has one with that reference.
    func cancel(_ reference: String, for viewer: BuildViewer) -> Bool {
        guard let push = pushes.withLock({ $0[reference] }), viewer.mayAccess(push.scope) else { return false }
        push.cancelled.fulfil(())
        return true
    }
}
