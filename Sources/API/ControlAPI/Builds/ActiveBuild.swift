internal import Authorization
internal import ClusterModel
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import Synchronization
internal import Tasks
internal import Telemetry

/// The state that the calls of one build share, from its `Solve` request to the end of its status stream.
final class ActiveBuild: Sendable {
    let reference: String
    /// The client that started it.
    let client: ClientIdentity
    let cacheScope: CacheScope
    /// The id of the client's session; empty when there is none.
    let session: String
    /// Tells it from an earlier build with its reference; by default, the session.
    let attempt: String
    /// The frontend inputs of `Control.Solve`.
    let inputs: [String: Pb_Definition]
    /// Whether an exporter waits for the result.
    let hasExporters: Bool
    /// The log and trace context of its `Solve`, which the client's other calls reuse.
    let trace = BuildTraceContext.current

    private struct State {
        var references: [String: BuildReference] = [:]
        /// By the id that the client chose.
        ///
        /// The backend releases the remaining ones when the build ends.
        var containers: [String: any BuildContainer] = [:]
        var hasOutcome = false
        var hasEnded = false
        var isHandedOver = false
    }

    private let state = Mutex(State())
    private let begun = Promise<any BuildHandle>()
    private let returned = Promise<BuildResult>()
    private let recorded = Promise<HistoryRecording>()
    /// The reason that the client gets.
    private let cancellation = Promise<String>()
    private let ended = Promise<Void>()

    init(
        reference: String, client: ClientIdentity, cacheScope: CacheScope, session: String, attempt: String? = nil,
        inputs: [String: Pb_Definition], hasExporters: Bool
    ) {
        self.client = client
        self.cacheScope = cacheScope
        self.reference = reference
        self.session = session
        self.attempt = attempt ?? session
        self.inputs = inputs
        self.hasExporters = hasExporters
    }

    /// Waits until the backend has started the build, and returns its handle.
    var handle: any BuildHandle {
        get async throws { try await begun.value }
    }

    /// The backend's handle; nil if the build has not started.
    var handleIfBegun: (any BuildHandle)? { try? begun.outcome?.get() }

    /// Whether `Control.Solve` has its response.
    var hasEnded: Bool { state.withLock { $0.hasEnded } }

    /// Whether its work is over, although its record may not be stored yet.
    var hasOutcome: Bool { state.withLock { $0.hasOutcome || $0.hasEnded } }

    /// The recorder of the build's history record; nil until the build has started and is listed.
    var recording: HistoryRecording? { try? recorded.outcome?.get() }

    func record(_ recording: HistoryRecording) { recorded.fulfil(recording) }

    /// Waits until the history has the running build.
    func waitUntilRecorded() async throws { _ = try await recorded.value }

    func begin(_ handle: any BuildHandle) { begun.fulfil(handle) }

    /// Fails all waits for the start or the result of the build.
    func end(_ error: any Error) {
        state.withLock { $0.hasEnded = true }
        begun.fail(error)
        returned.fail(error)
        ended.fulfil(())
    }

    /// Waits until `Control.Solve` has its response and the history record is stored.
    func waitUntilEnded() async throws { try await ended.value }

    /// Cancels the build, and tells its client not to fail over.
    func cancel(reason: String) { cancellation.fulfil(reason) }

    var isCancelled: Bool { cancellation.outcome != nil }

    /// Ends the build on this node, because its client migrates it to another one.
    func handOver() async throws {
        let handle = try await handle
        state.withLock { $0.isHandedOver = true }
        await handle.handOver()
    }

    var isHandedOver: Bool { state.withLock { $0.isHandedOver } }

    /// Runs `work` until `cancel` is called.
    ///
    /// A build that has succeeded by then is not affected.
    func unlessCancelled<Value: Sendable>(_ work: @escaping @Sendable () async throws -> Value) async throws -> Value {
        defer { state.withLock { $0.hasOutcome = true } }
        do {
            return try await firstToEnd(work) {
                _ = try await self.cancellation.value
                await self.handleIfBegun?.abandon(reason: BuildError.cancelledMessage)
                throw CancellationError()
            }
        } catch {
            guard let reason = try cancellation.outcome?.get() else { throw error }
            var error = BuildError(reason)
            error.isCancelled = true
            error.isCancelledByCommand = true
            throw error
        }
    }

    /// Lets the client use a reference by its id.
    func expose(_ reference: BuildReference) {
        guard !reference.isScratch else { return }
        state.withLock { $0.references[reference.id] = reference }
    }

    /// Returns the exposed reference with an id; scratch for the empty id.
    func exposedReference(_ id: String) throws(RPCError) -> BuildReference {
        guard !id.isEmpty else { return .scratch }
        guard let reference = state.withLock({ $0.references[id] }) else {
            throw RPCError(code: .unknown, message: "no such ref: \(id)")
        }
        return reference
    }

    /// Resolves a mount's result id to an exposed reference, or else to a snapshot of a failed step.
    func tree(of id: String) -> ContainerRequest.Tree {
        guard !id.isEmpty else { return .none }
        return state.withLock { $0.references[id] }.map { .reference($0) } ?? .ofFailure(id)
    }

    /// Registers a container under an id that is not in use.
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

    /// Releases the containers that a frontend has left.
    ///
    /// For a whole build the backend does that.
    func releaseContainers() async {
        let containers: [String: any BuildContainer] = state.withLock { exchange(&$0.containers, with: [:]) }
        for container in containers.values { try? await container.release() }
    }

    /// Unregisters a container and returns it.
    func removeContainer(_ id: String) throws(RPCError) -> any BuildContainer {
        let container = try container(id)
        state.withLock { $0.containers[id] = nil }
        return container
    }

    /// Stores the client's `Return`, which `Control.Solve` waits for.
    ///
    /// A second call is an error.
    func returnResult(_ result: Result<BuildResult, any Error>) throws(RPCError) {
        guard returned.settle(result) else {
            throw RPCError(code: .failedPrecondition, message: "build \(reference) has already returned a result")
        }
    }

    /// The client's `Return`; nil if it has not arrived, even if the build has ended.
    var returnedOutcome: Result<BuildResult, any Error>? {
        guard let outcome = returned.outcome else { return nil }
        if case .failure(let error) = outcome, !(error is ReturnedError) { return nil }
        return outcome
    }

    /// Waits for the result of the client's `Return`.
    var returnedResult: BuildResult {
        get async throws { try await returned.value }
    }
}
