/// One run of a step that could write to a cache mount; a branch of the mount either contains it or not.
package struct MountWrite: Hashable, Sendable {
    /// A hash of the mount's ID and initial content, which is the same in all scopes.
    package var mount: UInt64
    /// Identifies the directory in which the step ran; its history only grows under one such ID.
    package var writer: UInt64
    /// The step's position among the writers of that directory, from 1.
    package var number: UInt64

    package init(mount: UInt64, writer: UInt64, number: UInt64) {
        self.mount = mount
        self.writer = writer
        self.number = number
    }
}

/// The earlier writes that a step's cache mounts must or should contain; each list has the newest first.
package struct MountRequirements: Hashable, Sendable {
    /// The writes of the steps that it depends on.
    package var required: [MountWrite] = []
    /// The writes that a later step needs together with its own.
    package var preferred: [MountWrite] = []
    /// Whether the step may be sent to the node that has the writes, if they cannot be copied.
    package var mayMove = false
    /// The mounts, as in `MountWrite.mount`, that its build fills again from an empty directory.
    package var emptied: [UInt64] = []
    /// Whether the cluster may have started the step before, or is repairing its build.
    package var isRepeat: Bool = false

    package init() {}
}
