internal import Tasks

/// Takes away what a step had for its run: its groups, its bundle and its network.
///
/// On a thread of its own, beside the storing of the result; `end` waits for it.
struct StepCleanup {
    let runDirectory: RunDirectory
    let bundle: String
    let groups: ControlGroups
    var place: BlockingThread.Pending<StepCgroup?>?
    var network: StepNetworks.Loan?
    /// Whether `groups` were made around those of the runtime.
    var isNested = false
    /// Set once the step counts against the node's limits.
    var cgroups: StepCgroups?
    var isDone: BlockingThread.Pending<Void>?

    mutating func begin() {
        let (runDirectory, bundle, groups, place, network) = (runDirectory, bundle, groups, place, network)
        cgroups?.remove(groups)
        isDone = BlockingThread.begin { [isNested] in
            if place?.wait() != nil || isNested { groups.leave() }
            runDirectory.removeBundle(bundle)
            network?.end()
        }
    }

    mutating func end() {
        if isDone == nil { begin() }
        isDone?.wait()
    }
}
