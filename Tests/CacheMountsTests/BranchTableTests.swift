import ClusterModel
import LLB
import OCI
import Testing

@testable import CacheMounts

/// The choice of a branch on one node; `MountSimulationTests` has clusters and faults.
@Suite struct BranchTableTests {
    private static let mount = MountName(key: .of([1]), id: "/c", scope: .root)

    /// A table whose snapshots and copies succeed at once.
    private struct Node {
        var table = BranchTable(selfID: PeerID(rawValue: 1), settings: MountSettings(), found: [], seed: 1, at: .zero)
        var now = Duration.zero
        private var steps = 0

        func request(
            build: UInt64, _ sharing: Pb_CacheSharingOpt = .locked, required: [MountWrite] = []
        ) -> BranchRequest {
            var request = BranchRequest(
                step: steps + 1, user: MountUser(build: build, project: 100, step: 200),
                sources: [.init(mount: mount, generation: MountGeneration(), allowsSecrets: true)], sharing: sharing)
            request.requirements.required = required
            return request
        }

        mutating func choose(_ request: BranchRequest, waitingSince: Duration? = nil) -> BranchDecision {
            var search = BranchSearch()
            (search.depth, search.waitingSince) = (.all, waitingSince)
            return table.choose(for: request, &search, at: now)
        }

        mutating func begin(
            _ request: BranchRequest, waitingSince: Duration? = nil
        ) throws -> (branch: BranchID, write: MountWrite) {
            steps += 1
            var granted: BranchID?
            if case .granted(let id, _, _) = choose(request, waitingSince: waitingSince) { granted = id }
            let id = try #require(granted)
            table.handle(.restored(id), at: now)
            let write = table.begin(request, in: id, mount: 1, at: now, unixMilliseconds: 0)
            return (id, try #require(write))
        }

        /// Runs a step for ten seconds.
        mutating func run(_ request: BranchRequest) throws -> (branch: BranchID, write: MountWrite) {
            let step = try begin(request)
            now += .seconds(10)
            table.handle(.released(step: request.step), at: now)
            return step
        }

        mutating func save(_ id: BranchID) {
            table.handle(.snapshotWanted(id), at: now)
            table.handle(.snapshotStored(id, LayerDescriptor(id: .of([2]), bytes: 0)), at: now)
        }
    }

    @Test func `a locked step waits for another build only as long as an empty directory would cost`() throws {
        var node = Node()
        let first = try node.run(node.request(build: 1))
        #expect(try node.begin(node.request(build: 2)).branch == first.branch)
        #expect(
            node.choose(node.request(build: 3))
                == .wait(.seconds(10), holder: .node(PeerID(rawValue: 1)), isForSnapshot: false))
        let since = node.now
        node.now += .seconds(10)
        #expect(try node.begin(node.request(build: 3), waitingSince: since).branch != first.branch)
    }

    @Test func `a step that would wait starts from the snapshot, which lacks the running step's write`() throws {
        var node = Node()
        let first = try node.run(node.request(build: 1))
        node.save(first.branch)
        let (second, third) = (try node.begin(node.request(build: 2)), try node.begin(node.request(build: 3)))
        let history = try #require(node.table[third.branch]).history
        #expect(third.branch != second.branch && history.contains(first.write) && !history.contains(second.write))
    }

    @Test func `an empty directory that was only read does not hide the branch of an ancestor scope`() throws {
        var node = Node()
        let child = MountName(key: .of([3]), id: "/c", scope: try #require(CacheScope("pr")))
        func read(by build: UInt64) -> BranchReason.Basis? {
            var request = node.request(build: build)
            request.sources.insert(.init(mount: child, generation: MountGeneration(), allowsSecrets: true), at: 0)
            request.writes = false
            guard case .granted(let id, _, let reason) = node.choose(request) else { return nil }
            node.table.handle(.restored(id), at: node.now)
            node.table.handle(.released(step: request.step), at: node.now)
            return reason.basis
        }
        #expect(read(by: 1) == .empty)
        node.save(try node.run(node.request(build: 2)).branch)
        #expect(read(by: 3) == .inherited(.root))
    }

    @Test func `a branch that was copied from a mount that is now withheld serves nobody`() throws {
        var node: Node = Node()
        let child: MountName = MountName(key: .of([3]), id: "/c", scope: try #require(CacheScope("shop")))
        func request(by build: UInt64, isWithheld: Bool) -> BranchRequest {
            var request: BranchRequest = node.request(build: build)
            request.sources[0].isWithheld = isWithheld
            request.sources.insert(.init(mount: child, generation: MountGeneration(), allowsSecrets: true), at: 0)
            return request
        }
        let root: (branch: BranchID, write: MountWrite) = try node.run(node.request(build: 1))
        node.save(root.branch)
        let copy: BranchID = try node.run(request(by: 2, isWithheld: false)).branch
        node.save(copy)
        #expect(try #require(node.table[copy]).history.contains(root.write))

        // Another node finds both only in the bucket.
        var search: BranchSearch = BranchSearch()
        search.depth = .all
        search.offers = node.table.offers(of: [Self.mount.key, child.key], at: node.now)
        for index in search.offers.indices { search.offers[index].holder = .bucket }
        var other: Node = Node()
        let decision: BranchDecision = other.table.choose(for: request(by: 3, isWithheld: true), &search, at: .zero)
        let created: Branch = try #require(other.table.branches.first)
        #expect(decision == .granted(created.id, .create, BranchReason(basis: .empty)))

        let clean: BranchID = try node.run(request(by: 3, isWithheld: true)).branch
        #expect(try !#require(node.table[clean]).history.contains(root.write))
        #expect(node.table[copy] == nil)
        #expect(try node.run(request(by: 4, isWithheld: true)).branch == clean)
    }

    @Test func `of two diverged writes, the older one is missing`() throws {
        var node = Node()
        let requests = [node.request(build: 1, .private)]
        let first = try node.begin(requests[0])
        let second = try node.run(node.request(build: 2, .private))
        node.table.handle(.released(step: requests[0].step), at: node.now)
        #expect(node.choose(node.request(build: 3, required: [second.write, first.write])) == .missing([first.write]))
        node.save(first.branch)
        #expect(try node.begin(node.request(build: 3, required: [first.write])).branch == first.branch)
    }

    @Test func `no snapshot is taken while a step writes`() throws {
        var node = Node()
        node.table.isShared = true
        let request = node.request(build: 1, .shared)
        let (hanging, _) = (try node.begin(request), try node.run(node.request(build: 1, .shared)))
        node.now += .seconds(3_600)
        for event in [BranchTable.Event.snapshotWanted(hanging.branch), .timer(hanging.branch, .snapshot)] {
            node.table.handle(event, at: node.now)
        }
        #expect(!node.table.effects.contains(.takeSnapshot(hanging.branch)))
        // New builds avoid the directory, so that it gets a snapshot when the step ends.
        #expect(try node.begin(node.request(build: 2, .shared)).branch != hanging.branch)
        node.table.handle(.released(step: request.step), at: node.now)
        node.table.handle(.timer(hanging.branch, .snapshot), at: node.now + .seconds(1))
        #expect(node.table.effects.contains(.takeSnapshot(hanging.branch)))
    }

    @Test(arguments: [false, true]) func `no step gets the directory of an interrupted one`(hasSnapshot: Bool) throws {
        var node: Node = Node()
        let first: (branch: BranchID, write: MountWrite) = try node.run(node.request(build: 1, .shared))
        if hasSnapshot { node.save(first.branch) }
        let request: BranchRequest = node.request(build: 2, .shared)
        let interrupted: MountWrite = try node.begin(request).write
        // A neighbour keeps the directory in use.
        _ = try node.begin(node.request(build: 3, .shared))
        node.table.handle(.aborted(step: request.step, isInterrupted: true), at: node.now)
        node.table.handle(.released(step: request.step), at: node.now)
        let next: BranchID = try node.run(node.request(build: 4, .shared)).branch
        let history: MountHistory = try #require(node.table[next]).history
        #expect(!history.contains(interrupted))
        #expect(history.contains(first.write) == hasSnapshot)
    }

    @Test func `the stored state has no directory while a step writes`() throws {
        var node: Node = Node()
        func storesDirectory() -> Bool? {
            node.table.effects.compactMap { if case .persist(_, let record, _) = $0 { record } else { nil } }
                .last?.hasDirectory
        }
        let request: BranchRequest = node.request(build: 1)
        _ = try node.begin(request)
        #expect(storesDirectory() == false)
        node.table.handle(.released(step: request.step), at: node.now)
        #expect(storesDirectory() == true)
    }

    @Test func `a cancelled step's writes stay, unless the cluster starts it again`() throws {
        var node: Node = Node()
        let request: BranchRequest = node.request(build: 1, .shared)
        let cancelled: (branch: BranchID, write: MountWrite) = try node.begin(request)
        var again: BranchRequest = node.request(build: 1, .shared)
        again.requirements.isRepeat = true
        #expect(node.choose(again) == .wait(.seconds(600), holder: .node(PeerID(rawValue: 1)), isForSnapshot: false))
        node.table.handle(.aborted(step: request.step, isInterrupted: false), at: node.now)
        node.table.handle(.released(step: request.step), at: node.now)
        #expect(try node.run(node.request(build: 2)).branch == cancelled.branch)
        node.save(cancelled.branch)

        var search: BranchSearch = BranchSearch()
        search.depth = .all
        search.offers = node.table.offers(of: [Self.mount.key], at: node.now)
        for index in search.offers.indices { search.offers[index].holder = .bucket }
        var other: Node = Node()
        let decision: BranchDecision = other.table.choose(for: again, &search, at: .zero)
        let created: Branch = try #require(other.table.branches.first)
        #expect(decision == .granted(created.id, .create, BranchReason(basis: .empty)))

        _ = try node.run(again)
        #expect(node.table.branches.allSatisfy { !$0.history.contains(cancelled.write) })
    }

    @Test func `a forgotten write counts as not contained, and one that steps require is not forgotten`() {
        let writes = (1...5_000).map { MountWrite(mount: 1, writer: $0, number: 1) }
        var history = MountHistory()
        for write in writes {
            history.append(write, by: MountUser(build: 1, project: 2, step: 3), required: [writes[0]], at: 0)
        }
        #expect(history.contains(writes[0]) && !history.contains(writes[1]) && history.contains(writes[4_999]))
    }

    @Test func `records and offers survive their encoding, and no truncation decodes`() throws {
        var node = Node()
        node.save(try node.run(node.request(build: 1)).branch)
        let record = node.table.branches[0].record
        #expect(try BranchRecord(decoding: record.encoded) == record)
        let offer = try #require(node.table.offers(of: [Self.mount.key], at: node.now).first)
        let message = BranchMessage(kind: .replicate(Self.mount, offer, isUrgent: true))
        let bytes = message.encoded
        #expect(try BranchMessage(decoding: bytes, from: PeerID(rawValue: 1)) == message)
        #expect(
            bytes.indices.allSatisfy {
                (try? BranchMessage(decoding: Array(bytes[..<$0]), from: PeerID(rawValue: 1))) == nil
            })
    }
}
