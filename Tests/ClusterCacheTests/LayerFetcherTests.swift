import CacheMap
import ClusterModel
import Exporters
import Foundation
import Gossip
import Interfaces
import LLB
import Logging
import OCI
import Snapshots
import Solver
import SwiftProtobuf
import Synchronization
internal import Tasks
import Testing

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Leases and pins on layers that a node has not fetched yet.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct LayerFetcherTests {
    /// Creates a layer with one file on a node.
    private func layer(
        _ name: String, bytes: Int = 300_000, at node: Node, over chain: LayerChain = .scratch
    ) throws -> LayerChain {
        let work = try node.parts.snapshots.prepare(over: chain, chargedTo: nil)
        try Data(repeating: 7, count: bytes).write(to: URL(fileURLWithPath: work.path + "/" + name))
        return chain.appending(try #require(try node.parts.snapshots.commit(work)))
    }

    private func fetcher(of node: Node, _ dialer: RecordingDialer, period: Duration) -> LayerFetcher {
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        return LayerFetcher(
            snapshots: node.parts.snapshots, blobs: node.fetcher.blobs, dialer: dialer,
            counters: RuntimeCounters(),
            leases: LeaseRenewal(dialer: dialer, interval: period, logger: logger),
            integrity: node.integrity, disk: node.disk, logger: logger)
    }

    private func collect(_ layers: [Digest], at node: Node) async throws {
        try await node.cache.removeUsage(layers.map { CacheUsage(id: $0.hex, kind: "regular", size: 0, created: 0) }) {
            _ in
        }
    }

    @Test func `leases are renewed early enough to tolerate one lost request`() {
        #expect(LeaseRenewal.defaultInterval * 3 < RecordIndex.leaseTTL)
        #expect(LeaseRenewal.defaultInterval * 3 < .nanoseconds(Int64(LeaseTable.ttl.nanoseconds)))
    }

    @Test func `a step runs again if the stored copy of its own layer is damaged`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let other = try layer("shared", at: node).layers[0].id
            try FileManager.default.removeItem(
                atPath: #require(try node.parts.snapshots.storedPath(of: "shared", in: other)))
            await #expect(throws: CorruptDataError.self) {
                try await node.integrity.reading([], for: [], verifyingContextsOf: nil) {
                    throw SnapshotError.corruptLayer(other, "it is missing")
                }
            }
            #expect(!node.parts.snapshots.contains(other))
        }
    }

    @Test func `a slow pull renews the leases on the layers it has not fetched yet`() async throws {
        try await TestCluster.with(2) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            let chain = try layer("second", at: holder, over: try layer("first", at: holder))
            let dialer = RecordingDialer(puller.cluster)
            // No layer arrives before the holder has received three lease requests for both.
            dialer.opens = { service, _ in
                guard service == .layer else { return }
                try await TestCluster.wait("leases are renewed") { dialer.count(of: .lease) >= 3 }
                for layer in chain.layers { #expect(holder.records.isLeased(layer.id)) }
            }
            let held = LayerPins(puller.parts.snapshots)
            defer { held.release() }
            for layer in chain.layers { #expect(!holder.records.isLeased(layer.id)) }
            let input = Assignment.Input(chain: chain, holders: [.node(holder.selfID)])
            let tree = try await fetcher(of: puller, dialer, period: .milliseconds(20))
                .hold(SnapshotSelection(tree: input, selections: nil), in: held)
            #expect(tree == chain && chain.layers.allSatisfy { puller.parts.snapshots.contains($0.id) })
        }
    }

    @Test func `only a pull that one peer has supplied measures its link`() {
        let rates = LinkRates()
        let (one, other) = (PeerID(rawValue: 1), PeerID(rawValue: 2))
        rates.record([one: 1_000_000], ofBytes: 1_000_000, seconds: 1)
        rates.record([one: 5_000_000, other: 5_000_000], ofBytes: 10_000_000, seconds: 1)
        #expect(rates[one] == nil && rates[other] == nil)
        rates.record([one: 10_000_000], ofBytes: 10_000_000, seconds: 2)
        #expect(rates[one] == 5_000_000)
    }

    @Test func `small layers are pulled together`() async throws {
        try await TestCluster.with(2) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            var chain = LayerChain.scratch
            for number in 1...20 { chain = try layer("f\(number)", bytes: number, at: holder, over: chain) }
            let dialer = RecordingDialer(puller.cluster)
            dialer.opens = { _, _ in
                try await TestCluster.wait("all pulls have begun") { dialer.count(of: .layer) >= 20 }
            }
            let held = LayerPins(puller.parts.snapshots)
            defer { held.release() }
            try await fetcher(of: puller, dialer, period: .seconds(8)).hold(
                chain, from: [.node(holder.selfID)], in: held)
            #expect(chain.layers.allSatisfy { puller.parts.snapshots.contains($0.id) })
        }
    }

    @Test func `a holder in another zone is asked only if those in the same zone fail`() async throws {
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            parameters.worker.labels["zone"] = parameters.name == "n1" ? "b" : "a"
        }
        try await TestCluster.with(3, change: change) { cluster in
            let (puller, far, near) = (cluster.nodes[0], cluster.nodes[1], cluster.nodes[2])
            let (atBoth, atFar) = (try layer("both", at: near), try layer("far", bytes: 9, at: far))
            let held = [far, puller].map { LayerPins($0.parts.snapshots) }
            defer { for pins in held { pins.release() } }
            try await far.fetcher.hold(atBoth, from: [.node(near.selfID)], in: held[0])
            let (holders, pulls) = ([far.selfID, near.selfID].map(Holder.node), "services.layer.streamsAccepted")
            try await puller.fetcher.hold(atBoth, from: holders, in: held[1])
            #expect(await far.links().counters[pulls] ?? 0 == 0)
            try await puller.fetcher.hold(atFar, from: holders, in: held[1])
            #expect(await far.links().counters[pulls] ?? 0 > 0)
        }
    }

    @Test func `a coordinator leases a remote result while it waits for another branch`() async throws {
        let change = { @Sendable (parameters: inout NodeConfiguration) in
            parameters.process.leaseRenewalInterval = .milliseconds(50)
        }
        try await TestCluster.with(2, change: change) { cluster in
            let (coordinator, executor) = (cluster.nodes[0], cluster.nodes[1])
            try await coordinator.setDraining(node: "n0", true)
            var graph = TestGraph()
            let root = graph.directory()
            let quick = graph.run("echo made > /quick", on: root)
            let slow = graph.run("sleep 1000", on: root)
            let target = graph.run("cat /side/quick", on: slow, reading: quick)
            let handle = try await coordinator.builds.beginBuild(
                BuildRequest(reference: "b", session: cluster.session("s")))
            let reference = try await handle.load(try graph.definition(for: target))
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    await #expect(throws: (any Error).self) {
                        try await handle.run(exporting: BuildResult(references: .single(reference)))
                    }
                }
                let store = executor.parts.snapshots
                func made() throws -> Digest? {
                    try store.list().first {
                        (try? store.storedPath(of: "quick", in: $0)) != nil
                    }
                }
                try await TestCluster.wait("the quick branch is kept") {
                    try made().map(executor.records.isLeased) ?? false
                }
                let key = "services.lease.streamsAccepted"
                let before = await executor.links().counters[key] ?? 0
                try await TestCluster.wait("it is kept again and again") {
                    await executor.links().counters[key] ?? 0 >= before + 3
                }
                // A prune of all unused entries keeps the leased layer.
                let all = try await executor.cache.diskUsage().records
                let quickLayer = try #require(try made())
                let removed = Mutex<[String]>([])
                try await executor.cache.removeUsage(all) { usage in removed.withLock { $0.append(usage.id) } }
                #expect(!removed.withLock { $0.contains(quickLayer.hex) } && store.contains(quickLayer))
                await handle.abandon(reason: "test")
                try await group.waitForAll()
            }
            let held = await coordinator.parts.solver.held
            #expect(held == (vertices: 0, builds: 0))
        }
    }

    @Test func `a pull that a step is waiting for preempts a prefetch`() async throws {
        try await TestCluster.with(2) { cluster in
            let (node, holder) = (cluster.nodes[0], cluster.nodes[1])
            let chain = try layer("wanted", at: holder)
            let dialer = RecordingDialer(node.cluster)
            // The prefetch never gets its turn on the link.
            dialer.opens = { service, priority in
                guard service == .layer, priority == .prefetch else { return }
                try await Task.sleep(for: TestCluster.timeout * 10)
            }
            let fetcher = fetcher(of: node, dialer, period: LeaseRenewal.defaultInterval)
            let prefetcher = Prefetcher(fetcher, jobs: node.jobs)
            let reading = SnapshotSelection(
                tree: Assignment.Input(chain: chain, holders: [.node(holder.selfID)]), selections: nil)
            prefetcher.add([reading], chargedTo: nil)
            try await TestCluster.wait("it comes early") { dialer.count(of: .layer) == 1 }

            let known = node.executor
            var runner = node.runner
            (runner.fetcher, runner.prefetcher) = (fetcher, prefetcher)
            let executor = Executor(
                runner: runner, layers: known.layers, records: known.records, slots: known.slots,
                claimServer: node.claimServer, dialer: dialer, clock: known.clock, counters: known.counters,
                jobs: known.jobs, logger: known.logger)
            let outcome = try await withTimeout(TestCluster.timeout, orThrow: PeerCallError.ended) {
                try await executor.execute(
                    Self.makeDirectory(in: reading.tree, coordinator: node.selfID), Self.noObserver)
            }
            guard case .finished(let record, false, let moved, _) = outcome else {
                Issue.record("the step ends in \(outcome)")
                return
            }
            #expect(record.result.outputs.first??.layers.first?.id == chain.layers.first?.id)
            #expect(moved.pulled == 300_000 && moved.prefetched == 0 && moved.served == [.node(holder.selfID): 300_000])
            #expect(dialer.priorities(of: .layer) == [.prefetch, .pull])
        }
    }

    @Test func `prefetched bytes are counted once, for the step that reads them`() async throws {
        try await TestCluster.with(2) { cluster in
            let (node, holder) = (cluster.nodes[0], cluster.nodes[1])
            let chain = try layer("wanted", at: holder)
            let dialer = RecordingDialer(node.cluster)
            let prefetcher = Prefetcher(fetcher(of: node, dialer, period: .seconds(8)), jobs: node.jobs)
            let input = Assignment.Input(chain: chain, holders: [.node(holder.selfID)])
            prefetcher.add([SnapshotSelection(tree: input, selections: nil)], chargedTo: nil)
            var moved = TransferredBytes()
            try await TestCluster.wait("it has come") {
                moved = prefetcher.takeStats(chain)
                return moved.pulled > 0
            }
            #expect(moved.pulled == 300_000 && moved.prefetched == 300_000, "\(moved)")
            #expect(moved.served == [.node(holder.selfID): 300_000])
            #expect(prefetcher.takeStats(chain) == TransferredBytes())
        }
    }

    @Test func `layers that an export pulls are pinned until it ends`() async throws {
        try await TestCluster.with(2) { cluster in
            let (puller, holder) = (cluster.nodes[0], cluster.nodes[1])
            let chain = try layer("second", at: holder, over: try layer("first", at: holder))
            let layers = chain.layers.map(\.id)
            let dialer = RecordingDialer(puller.cluster)
            // Prune everything unused before each layer is fetched.
            dialer.opens = { service, _ in
                guard service == .layer else { return }
                try await collect(layers, at: puller)
            }
            let push = ExportRunner(
                loader: puller.loader, registry: puller.parts.exports.runner.registry,
                fetcher: fetcher(of: puller, dialer, period: LeaseRenewal.defaultInterval), workDirectory: "/unused")
            let item = ExportInput.Item(id: "host", platform: .host, chain: chain, holders: [.node(holder.selfID)])
            let request = ExportRunner.Request(
                build: BuildIdentity(id: "b"), exporter: try #require(ExporterRegistry.exporter(for: .image)), index: 0,
                input: ExportInput(items: [item]), session: nil)
            let response = try await push.run(request) { _ in }
            #expect(response["containerimage.digest"] != nil)
            #expect(dialer.count(of: .layer) >= 2)
            let store = puller.parts.snapshots
            #expect(layers.allSatisfy { store.contains($0) && !store.isPinned($0) })
            try await collect(layers, at: puller)
            #expect(!layers.contains { store.contains($0) })
        }
    }

    @Test func `a result is not evicted while its last layers are still being fetched`() async throws {
        try await TestCluster.with(2) { cluster in
            let coordinator = cluster.nodes[0]
            try await coordinator.setDraining(node: "n0", true)
            let (parts, dialer) = (coordinator.parts, RecordingDialer(coordinator.cluster))
            dialer.opens = { service, _ in
                guard service == .layer else { return }
                try await coordinator.cache.removeUsage(coordinator.cache.diskUsage().records) { _ in }
            }
            var watched = parts
            watched.fetcher = fetcher(of: coordinator, dialer, period: LeaseRenewal.defaultInterval)
            let session = cluster.session("s")
            let build = Build(BuildRequest(reference: "b", session: session), id: "b", node: watched) { _ in }
            await parts.solver.begin(
                SolverShell.Client(
                    id: "b", identity: BuildIdentity(id: "b"), session: session, progress: build.progress))
            let reference = try await build.load(try TestGraph.chain(["echo 1 > /1", "echo 2 > /2"]))
            let text = try await build.readFile(reference, path: "/1", range: nil)
            #expect(String(decoding: text, as: UTF8.self) == "1\n")
            #expect(dialer.count(of: .layer) >= 2)
            await build.abandon(reason: "test")
        }
    }

    private static let noObserver = StepRequest.Observer(
        started: {}, log: { _, _ in }, progress: { _ in })

    /// A step that needs a whole snapshot.
    private static func makeDirectory(in tree: Assignment.Input, coordinator: PeerID) -> StepRequest {
        var operation = Pb_Op()
        operation.inputs = [Pb_Input()]
        operation.file.actions = [
            .with {
                $0.input = 0
                $0.secondaryInput = -1
                $0.output = 0
                $0.mkdir.path = "/made"
                $0.mkdir.mode = 0o755
                $0.mkdir.timestamp = -1
            }
        ]
        return StepRequest(
            requester: .build("b"), build: BuildIdentity(id: "b"), coordinator: coordinator, operation: operation,
            resources: nil, name: "mkdir /made",
            key: CacheKey(Digest.of(Array("mkdir".utf8))), aliases: [], inputs: [tree], session: nil,
            ignoresCache: true)
    }
}

/// A dialer that a test can observe and delay.
private final class RecordingDialer: PeerDialer {
    private let real: any PeerDialer
    private let opened = Mutex<[(service: PeerService, priority: StreamPriority)]>([])
    private let hook = Mutex<@Sendable (PeerService, StreamPriority) async throws -> Void>({ _, _ in })

    init(_ real: any PeerDialer) { self.real = real }

    /// Awaited before a stream is opened.
    var opens: @Sendable (PeerService, StreamPriority) async throws -> Void {
        get { hook.withLock { $0 } }
        set { hook.withLock { $0 = newValue } }
    }

    func count(of service: PeerService) -> Int { priorities(of: service).count }
    func priorities(of service: PeerService) -> [StreamPriority] {
        opened.withLock { $0.filter { $0.service == service }.map(\.priority) }
    }

    var selfID: PeerID { real.selfID }
    var livePeers: [Member] { real.livePeers }
    func name(of peer: PeerID) -> String { real.name(of: peer) }

    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream {
        opened.withLock { $0.append((service, priority)) }
        try await opens(service, priority)
        return try await real.open(service, to: peer, priority: priority)
    }
}
