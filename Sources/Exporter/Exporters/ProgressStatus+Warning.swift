package import Interfaces

/// The warnings of an export, which travel with its progress from the node that runs it to the build's coordinator.
extension ProgressStatus {
    private static let warningAction: String = "warning"

    static func warning(_ text: String) -> ProgressStatus { ProgressStatus(text, action: warningAction, isDone: true) }

    /// The text, if this is a warning and no progress.
    package var warning: String? { action == Self.warningAction ? id : nil }
}
