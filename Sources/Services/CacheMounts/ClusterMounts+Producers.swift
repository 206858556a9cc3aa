internal import CacheMap
internal import ClusterModel
internal import Interfaces

extension ClusterMounts.State {
    /// Gives every directory the producers of the steps that can write to it, and every step those of its directories.
    ///
    /// It is called when a step begins and when it ends, so that the step's own build counts for the time between.
    mutating func propagateProducers(of context: OperationContext, at unixMilliseconds: UInt64) {
        if let build = context.build {
            context.secretUse.receive(producers: ProducerSet(build, atUnixSecond: Int64(unixMilliseconds / 1_000)))
        }
        // A step can copy a file from one of its mounts to another. Each round follows one more such step.
        for _ in 0...secretUses.count {
            var hasChanged: Bool = false
            for branch in table.branches where !branch.holders.isEmpty {
                var producers: ProducerSet = branch.history.producers
                for holder in branch.holders where holder.writes {
                    producers.formUnion(secretUses[holder.step]?.producers ?? ProducerSet())
                }
                table.update(branch.id) { $0.record.directory?.producers = producers }
                for use in branch.holders.compactMap({ secretUses[$0.step] }) {
                    let before: ProducerSet = use.receivedProducers
                    use.receive(producers: producers)
                    hasChanged = hasChanged || use.receivedProducers != before
                }
            }
            guard hasChanged else { return }
        }
    }
}
