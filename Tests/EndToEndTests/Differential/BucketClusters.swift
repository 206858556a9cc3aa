internal import ClusterModel
internal import RemoteCache

/// Two clusters on one bucket, of which one runs the builds at a time.
final class BucketClusters: @unchecked Sendable {  // Changed only between the rounds of one history.
    private let bucket: TestBucket
    private let flags: [String]
    private(set) var active: TestCluster
    private var standby: TestCluster?

    init(_ bucket: TestBucket, flags: [String]) async throws {
        (self.bucket, self.flags) = (bucket, flags)
        active = try await bucket.cluster(History.nodeNames, more: flags)
    }

    /// Runs the builds of a round after or during its event.
    func run(_ event: History.Round.BucketEvent?, _ builds: () async throws -> Void) async throws {
        switch event {
        case nil: break
        case .totalLoss: try await replaceNodes {}
        case .scaleToZero:
            try await bucket.flush(active)
            try await replaceNodes {}
        case .deletion(let seed):
            try await bucket.flush(active)
            try await replaceNodes { try await deleteObjects(seed) }
        case .otherCluster:
            try await bucket.flush(active)
            let next = if let standby { standby } else { try await bucket.cluster(History.nodeNames, more: flags) }
            (active, standby) = (next, active)
            try await bucket.refresh(active)
        case .outage:
            try await bucket.withOutage(builds)
            // Only now are the round's removals durable.
            try await bucket.refresh(active)
            return try await bucket.flush(active)
        }
        try await builds()
    }

    private func replaceNodes(after change: () async throws -> Void) async throws {
        await bucket.lose(active)
        try await change()
        active = try await bucket.cluster(History.nodeNames, more: flags)
        try await bucket.refresh(active)
    }

    /// Deletes a third of the objects of one kind; removals together with the files that name them would be a rollback.
    private func deleteObjects(_ seed: UInt64) async throws {
        // A cluster that has missed the removals would upload the replaced results again.
        if let standby { try await bucket.refresh(standby) }
        var random = SplitMix64(seed: seed)
        let kind = ["packs/", "packs/", ".items", ".removals"][Int(seed % 4)]
        for object in try await bucket.objects() where object.name.contains(kind) && random.next().isMultiple(of: 3) {
            try await bucket.write(nil, to: object.name)
        }
    }

    /// Keeps the damage of a history from the next one.
    func finish(_ history: History) async throws {
        if let standby = standby.take() { await bucket.lose(standby) }
        guard history.rounds.contains(where: { $0.bucketEvent?.isFault == true }) else { return }
        _ = try await active.nodes[0].command(["prune", "--node", "bucket"])
        try await bucket.refresh(active)
    }
}
