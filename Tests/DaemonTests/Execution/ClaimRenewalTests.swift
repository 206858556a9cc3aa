import CacheMap
import ClusterModel
import Interfaces
import Logging
import OCI
import Scheduler
import Solver
import Synchronization
import Tasks
import Testing

@testable import Cluster
@testable import Daemon
@testable import Execution
@testable import Gossip
@testable import NodeFixtures

/// Renewing a run's claim while arbiters join and leave.
@Suite(.timeLimit(.minutes(1)))
struct ClaimRenewalTests {
    /// An in-memory cluster of arbiters, as seen from node 1.
    private final class Arbiters: PeerDialer {
        private struct Gone: Error {}
        private struct State {
            var boards: [PeerID: ClaimServer] = [:]
            var streams: [PeerID: [MemoryStream]] = [:]
            var looks = 0
        }

        let selfID = PeerID(rawValue: 1)
        private let jobs = TaskRegistry()
        private let state = Mutex(State())

        /// The number of times that the member list was read.
        var looks: Int { state.withLock { $0.looks } }

        var livePeers: [Member] {
            state.withLock { state in
                state.looks += 1
                return state.boards.keys.sorted()
            }.map {
                let metadata = MemberMetadata(name: "\($0)", address: PeerAddress(host: "127.0.0.1", port: 1))
                return Member(
                    id: $0, bootID: 1, incarnation: 0, state: .alive, metadata: metadata, load: LoadRecord())
            }
        }
        func name(of peer: PeerID) -> String { "\(peer)" }

        func join(_ peer: PeerID) -> ClaimServer {
            let claimServer = ClaimServer()
            state.withLock { $0.boards[peer] = claimServer }
            return claimServer
        }

        func kill(_ peer: PeerID) {
            let streams = state.withLock { state in
                state.boards[peer] = nil
                return state.streams.removeValue(forKey: peer) ?? []
            }
            for stream in streams { stream.breakLink() }
        }

        func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream {
            let (mine, theirs) = MemoryStream.pair()
            let claimServer = try state.withLock { state in
                guard let claimServer = state.boards[peer] else { throw Gone() }
                state.streams[peer, default: []].append(mine)
                return claimServer
            }
            jobs.start { [selfID] in try? await claimServer.serve(theirs, from: selfID) }
            return mine
        }
    }

    private let arbiters = Arbiters()
    private let claims: ClaimClient
    private let run = SharedRun(abandon: {}, orphaned: { _, _ in })
    private let first = PeerID(rawValue: 2)
    private let second = PeerID(rawValue: 3)
    /// A key that the first arbiter handles while it is live, and then the second.
    private let key: CacheKey

    init() throws {
        claims = ClaimClient(
            claimServer: ClaimServer(), dialer: arbiters, logger: Logger(label: "test") { _ in LogLines() })
        let found = Self.key(arbitratedBy: first, then: second)
        key = try #require(found)
    }

    private static func key(arbitratedBy first: PeerID, then second: PeerID) -> CacheKey? {
        (0..<UInt8.max).map { CacheKey(Digest.of([$0])) }.first { key in
            [(first, [first, second]), (second, [second])].allSatisfy { arbiter, members in
                var search = ClaimSearch(key: key, claimant: PeerID(rawValue: 1))
                return search.nextArbiter(among: members) == arbiter
            }
        }
    }

    private func record(on holder: PeerID) -> FoundRecord {
        FoundRecord(canonicalKey: key, result: VertexResult(outputs: [], holders: [.node(holder)]))
    }

    /// Runs the step until `body` returns, then passes its record to all waiters.
    private func whileRunning(_ body: () async throws -> Void) async throws {
        guard case .granted(let claim) = try await claims.acquire(key) else {
            Issue.record("the key is taken")
            return
        }
        let keeping = ClaimRenewal(
            claims: claims, key: key, run: run, runs: SharedRuns(), pollInterval: .milliseconds(1)
        ) { $0 }
        let isOver = Promise<Void>()
        async let ended = keeping.perform(under: claim) { [record = record(on: arbiters.selfID)] in
            try await isOver.value
            return .finished(record, merged: false, moved: TransferredBytes(), seconds: 1)
        }
        do {
            try await body()
            // When it checks for arbiters again, it has the responses of the earlier ones.
            let looks = arbiters.looks
            try await TestCluster.wait("it looks again") { arbiters.looks > looks + ClaimSearch.attemptsMax }
        } catch {
            Issue.record(error)
        }
        isOver.fulfil(())
        for claim in await ended.claims { await claim.finish(.record(record(on: arbiters.selfID))) }
    }

    /// Opens another node's claim, once the arbiter knows that this node runs the key.
    private func waiter(at claimServer: ClaimServer) async throws -> AsyncStream<ClaimServer.Reply> {
        var waiter: AsyncStream<ClaimServer.Reply>?
        try await TestCluster.wait("the arbiter knows who runs the key") {
            let (id, replies) = await claimServer.open(key, rejecting: nil, from: PeerID(rawValue: 9))
            if case .held(arbiters.selfID)? = await replies.first(where: { _ in true }) {
                waiter = replies
                return true
            }
            await claimServer.release(id)
            return false
        }
        return try #require(waiter)
    }

    private func expectRecord(_ replies: AsyncStream<ClaimServer.Reply>) async {
        guard case .outcome(.record(let found))? = await replies.first(where: { _ in true }) else {
            Issue.record("no record came")
            return
        }
        #expect(found == record(on: arbiters.selfID))
    }

    @Test func `when a run's arbiter dies, the next arbiter learns who holds the claim`() async throws {
        _ = arbiters.join(first)
        let next = arbiters.join(second)
        var waiting: AsyncStream<ClaimServer.Reply>?
        try await whileRunning {
            arbiters.kill(first)
            waiting = try await waiter(at: next)
        }
        await expectRecord(try #require(waiting))
    }

    @Test func `a second arbiter learns who runs a key, and the result of a step that was too short for that`()
        async throws
    {
        let servers = [first: arbiters.join(first), second: arbiters.join(second)]
        let ranked = claims.arbiters(of: key)
        try #require(ranked == [first, second])
        let successor = try #require(servers[second])
        guard case .granted(let claim) = try await claims.acquire(key) else {
            Issue.record("the key is taken")
            return
        }
        await claims.finish([claim], of: key, with: .record(record(on: arbiters.selfID)))
        await expectRecord(await successor.open(key, rejecting: nil).1)

        for server in servers.values { await server.nodeLost(arbiters.selfID, hasLeft: false) }
        var waiting: AsyncStream<ClaimServer.Reply>?
        try await whileRunning { waiting = try await waiter(at: successor) }
        await expectRecord(try #require(waiting))
    }

    @Test func `a new or returning arbiter learns who holds the claim, and the old one keeps its waiters`()
        async throws
    {
        let old = arbiters.join(second)
        var waiting: [AsyncStream<ClaimServer.Reply>] = []
        try await whileRunning {
            waiting.append(try await waiter(at: old))
            waiting.append(try await waiter(at: arbiters.join(first)))
        }
        for replies in waiting { await expectRecord(replies) }
    }

    @Test func `a result that another node has produced meanwhile ends the run and is used`() async throws {
        _ = arbiters.join(first)
        let next = arbiters.join(second)
        let (id, _) = await next.open(key, rejecting: nil, from: PeerID(rawValue: 9))
        await next.finish(id, with: .record(record(on: PeerID(rawValue: 9))))
        guard case .granted(let claim) = try await claims.acquire(key) else {
            Issue.record("the key is taken")
            return
        }
        let keeping = ClaimRenewal(claims: claims, key: key, run: run, runs: SharedRuns()) { $0 }
        async let ended = keeping.perform(under: claim) {
            try await Promise<StepRequest.Outcome>().value
        }
        arbiters.kill(first)
        guard case .success(.finished(let found, merged: true, _, _)) = await ended.result else {
            Issue.record("the step went on")
            return
        }
        #expect(found == record(on: PeerID(rawValue: 9)))
    }
}
