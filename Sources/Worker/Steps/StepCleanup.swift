internal import Tasks

/// Releases a step's cgroup, bundle and network on a separate thread, in parallel with the commit; `end` waits for it.
struct StepCleanup {
    let runDirectory: RunDirectory
    let bundle: String
    let cgroup: Cgroup
    var placement: BlockingThread.Pending<StepCgroup?>?
    var network: NetworkPool.Lease?
    /// Whether `cgroup` was created as the parent of the runtime's cgroup.
    var isNested = false
    /// Set once the step counts against the node's limits.
    var limiter: CgroupLimiter?
    var isDone: BlockingThread.Pending<Void>?

    mutating func begin() {
        let (runDirectory, bundle, cgroup, placement, network) = (runDirectory, bundle, cgroup, placement, network)
        limiter?.remove(cgroup)
        isDone = BlockingThread.begin { [isNested] in
            if placement?.wait() != nil || isNested { cgroup.removeOrKill() }
            runDirectory.removeBundle(bundle)
            network?.end()
        }
    }

    mutating func end() {
        if isDone == nil { begin() }
        isDone?.wait()
    }
}
