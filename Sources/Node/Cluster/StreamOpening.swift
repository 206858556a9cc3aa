internal import ClusterModel
internal import Interfaces

/// Opens a stream for a caller that may give up before the link is there.
///
/// A link to a peer that does not answer takes seconds to fail, and all callers share that one dial, which none of them can
/// cancel. So the wait has a task of its own, which ends with the dial, and the caller keeps its own time limit.
func openUnlessCancelled(_ open: @escaping @Sendable () async throws -> any PeerStream) async throws -> any PeerStream {
    let opened = Promise<any PeerStream>()
    let dial = Task {
        do {
            let stream = try await open()
            if !opened.fulfil(stream) { stream.reset() }
        } catch {
            opened.fail(error)
        }
    }
    do {
        return try await opened.value
    } catch {
        dial.cancel()
        // The stream may have come in the same moment.
        if !opened.fail(error) { try? opened.outcome?.get().reset() }
        throw error
    }
}
