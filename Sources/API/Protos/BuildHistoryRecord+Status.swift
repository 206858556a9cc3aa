internal import Interfaces

extension Moby_Buildkit_V1_BuildHistoryRecord {
    /// `running`, `completed`, `canceled` or `error`, as in BuildKit's history filters.
    package var status: String {
        guard hasCompletedAt else { return "running" }
        guard hasError else { return "completed" }
        return error.message.contains(BuildError.cancelledMessage) ? "canceled" : "error"
    }
}
