/// How much one step may write to the disk of its node.
package struct StepDiskLimit: Hashable, Sendable {
    /// The limit in bytes.
    package var bytes: Int64
    /// Whether the limit is this low because other programs have filled the disk; another node may then run the step.
    package var isReducedByFullDisk: Bool

    /// A limit of `bytes`.
    package init(bytes: Int64, isReducedByFullDisk: Bool = false) {
        self.bytes = bytes
        self.isReducedByFullDisk = isReducedByFullDisk
    }
}
