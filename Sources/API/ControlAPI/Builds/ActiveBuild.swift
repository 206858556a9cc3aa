internal import GRPCCore
internal import LLB
internal import Interfaces
internal import Synchronization
internal import Telemetry

/// One build between its `Solve` and the end of its status: what the calls of its client share.
final class ActiveBuild: Sendable {
    let reference: String
    /// The id of the client's session; empty when there is none.
    let session: String
    /// The named definitions that came with `Control.Solve`.
    let inputs: [String: Pb_Definition]
    /// Whether an exporter waits for the result.
    let hasExporters: Bool
    /// That of its `Solve`, which the other calls of its client take up.
    let scope = BuildScope.current

    private struct State {
        var references: [String: BuildReference] = [:]
        /// By the id that the client chose; the backend releases what is left when the build ends.
        var containers: [String: any BuildContainer] = [:]
        var hasEnded = false
        var isHandedOver = false
        var recording: HistoryRecording?
    }

    private let state = Mutex(State())
    private let begun = Promise<any BuildHandle>()
    private let returned = Promise<BuildResult>()
    private let cancellation = Promise<Void>()
    private let ended = Promise<Void>()

    init(reference: String, session: String, inputs: [String: Pb_Definition], hasExporters: Bool) {
        self.reference = reference
        self.session = session
        self.inputs = inputs
        self.hasExporters = hasExporters
    }

    /// The backend's side of the build, once it has begun.
    var handle: any BuildHandle {
        get async throws { try await begun.value }
    }

    /// The backend's side of the build; nil when it has not begun or never will.
    var handleIfBegun: (any BuildHandle)? { try? begun.outcome?.get() }

    /// Whether `Control.Solve` has its answer.
    var hasEnded: Bool { state.withLock { $0.hasEnded } }

    /// What makes the build's record; nil before it has begun, and for builds without one.
    var recording: HistoryRecording? { state.withLock { $0.recording } }

    func record(_ recording: HistoryRecording) { state.withLock { $0.recording = recording } }

    func begin(_ handle: any BuildHandle) { begun.fulfil(handle) }

    /// Lets go of everyone who waits for the build to begin or to return.
    func end(_ error: any Error) {
        state.withLock { $0.hasEnded = true }
        begun.fail(error)
        returned.fail(error)
        ended.fulfil(())
    }

    /// Waits until `Control.Solve` has its answer, and the build its record.
    func waitUntilEnded() async throws { try await ended.value }

    /// Has the build end as cancelled, on the word of somebody else than its client.
    func cancel() { cancellation.fulfil(()) }

    var isCancelled: Bool { cancellation.outcome != nil }

    /// Ends the build here, as its client takes it to another node.
    func handOver() async throws {
        let handle = try await handle
        state.withLock { $0.isHandedOver = true }
        await handle.handOver()
    }

    var isHandedOver: Bool { state.withLock { $0.isHandedOver } }

    /// Runs the build's `work` until `cancel` is called; a build that has succeeded by then stays so.
    func unlessCancelled<Value: Sendable>(_ work: @escaping @Sendable () async throws -> Value) async throws -> Value {
        do {
            return try await withThrowingTaskGroup(of: Value.self) { group in
                defer { group.cancelAll() }
                group.addTask(operation: work)
                group.addTask {
                    try await self.cancellation.value
                    await self.handleIfBegun?.abandon(reason: BuildError.cancelledMessage)
                    throw CancellationError()
                }
                guard let value = try await group.next() else { throw CancellationError() }
                return value
            }
        } catch  where isCancelled {
            var error = BuildError("the build was cancelled with `peerbuild cancel`")
            (error.isCancelled, error.isCancelledByCommand) = (true, true)
            throw error
        }
    }

    /// Gives a reference to the client, which names it by its id from then on.
    func expose(_ reference: BuildReference) {
        guard !reference.isScratch else { return }
        state.withLock { $0.references[reference.id] = reference }
    }

    /// The reference that was lent under an id; scratch for the empty id.
    func exposedReference(_ id: String) throws(RPCError) -> BuildReference {
        guard !id.isEmpty else { return .scratch }
        guard let reference = state.withLock({ $0.references[id] }) else {
            throw RPCError(code: .unknown, message: "no such ref: \(id)")
        }
        return reference
    }

    /// What a mount shows: a reference that was lent, or a tree of a failed step.
    func tree(of id: String) -> ContainerRequest.Tree {
        guard !id.isEmpty else { return .none }
        return state.withLock { $0.references[id] }.map { .reference($0) } ?? .ofFailure(id)
    }

    /// Makes a container known by its id, which must be new.
    func add(_ container: any BuildContainer, named id: String) throws(RPCError) {
        let isNew = state.withLock { state in
            guard state.containers[id] == nil else { return false }
            state.containers[id] = container
            return true
        }
        guard isNew else { throw RPCError(code: .alreadyExists, message: "Container \(id) already exists") }
    }

    func container(_ id: String) throws(RPCError) -> any BuildContainer {
        guard let container = state.withLock({ $0.containers[id] }) else {
            throw RPCError(code: .notFound, message: "container \"\(id)\" previously released or not created")
        }
        return container
    }

    /// Releases what its client has left; the backend does so for a whole build.
    func releaseContainers() async {
        let containers = state.withLock { state in
            defer { state.containers = [:] }
            return Array(state.containers.values)
        }
        for container in containers { try? await container.release() }
    }

    /// Forgets a container, for its release.
    func removeContainer(_ id: String) throws(RPCError) -> any BuildContainer {
        let container = try container(id)
        state.withLock { $0.containers[id] = nil }
        return container
    }

    /// The client's `Return`, which `Control.Solve` waits for; only the first counts.
    func returnResult(_ result: Result<BuildResult, any Error>) throws(RPCError) {
        let isFirst =
            switch result {
            case .success(let result): returned.fulfil(result)
            case .failure(let error): returned.fail(error)
            }
        guard isFirst else {
            throw RPCError(code: .failedPrecondition, message: "build \(reference) has already returned a result")
        }
    }

    /// The same, if it has come; an end of the build without it counts as none.
    var returnedOutcome: Result<BuildResult, any Error>? {
        guard let outcome = returned.outcome else { return nil }
        if case .failure(let error) = outcome, !(error is ReturnedError) { return nil }
        return outcome
    }

    /// What the client gave back.
    var returnedResult: BuildResult {
        get async throws { try await returned.value }
    }
}
