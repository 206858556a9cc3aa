/// The progress of one item within a step, such as a blob download or a wait.
package struct ProgressStatus: Hashable, Sendable {
    /// The text that clients display; a later status with the same id replaces this one.
    package var id: String
    /// The activity, such as `extracting`; may be empty.
    package var action: String
    package var current: Int64
    /// 0 if unknown.
    package var total: Int64
    package var isDone: Bool

    package init(_ id: String, action: String = "", current: Int64 = 0, total: Int64 = 0, isDone: Bool = false) {
        self.id = id
        self.action = action
        self.current = current
        self.total = total
        self.isDone = isDone
    }

    /// An item without counters that has started.
    package static func started(_ id: String) -> ProgressStatus { ProgressStatus(id) }

    /// An item without counters that has completed.
    package static func done(_ id: String) -> ProgressStatus { ProgressStatus(id, isDone: true) }
}
