import CacheMap
import ClusterModel
import LLB
import OCI
import SeedFixtures
import Solver
import Testing

/// A build uses one run of each step, whichever records have survived.
@Suite struct LineageTests {
    private var world = SolverHarness(seed: 1)
    private var builder = GraphBuilder()
    private let base: Edge

    init() {
        (world.growsLayers, world.tracksLineage) = (true, true)
        base = builder.source("docker-image://base")
    }

    /// Runs a build to its end, and returns the commands that ran.
    @discardableResult
    private mutating func build(_ target: Edge, as name: BuildID = "build") throws -> [String] {
        let before = world.ran.count
        world.fulfilled[name] = nil
        try world.request(name, builder.graph(for: target))
        world.settle()
        #expect(world.fulfilled[name]?.count == 1)
        world.send(.released(build: name))
        return Array(world.ran[before...])
    }

    private func key(of command: String) throws -> CacheKey {
        world.runs[try #require(world.ran.lastIndex(of: command))].key
    }

    @Test(arguments: [true, false])
    mutating func `a cached reader of a lost result reruns if the new run produces other files`(isSame: Bool) throws {
        if isSame { world.contents["/"] = "the same files" }
        let first = builder.run("first", on: base, reading: [builder.run("a", on: base)])
        try build(first)
        world.records[try key(of: "a")] = nil
        let ran = try build(builder.run("second", on: first, reading: [builder.run("a", on: base)]))
        #expect(ran == (isSame ? ["a", "second"] : ["a", "first", "second"]))
    }

    @Test mutating func `a cached reader skips a lost result that nothing else needs`() throws {
        let first = builder.run("first", on: base, reading: [builder.run("a", on: base)])
        try build(first)
        world.records[try key(of: "a")] = nil
        #expect(try build(builder.run("second", on: first)) == ["second"])
    }

    @Test mutating func `a cached reader of a stage is rebuilt after a new run of that stage's parent`() throws {
        let parent = builder.run("parent", on: base)
        let first = builder.run("first", on: base, reading: [builder.run("stage", on: parent)])
        try build(first)
        for command in ["parent", "stage"] { world.records[try key(of: command)] = nil }
        #expect(
            try build(builder.run("second", on: first, reading: [parent])) == ["parent", "stage", "first", "second"])
    }

    @Test mutating func `descendants of a step that ignores the cache do not use older records`() throws {
        try build(builder.run("c", on: builder.run("b", on: builder.run("a", on: base))))
        let refreshed = builder.run("a", on: base, ignoreCache: true)
        #expect(try build(builder.run("c", on: builder.run("b", on: refreshed))) == ["a", "b", "c"])
    }

    @Test mutating func `a build that starts after a refresh does not share the results of a running one`() throws {
        let shared = builder.run("shared", on: base)
        world.held = ["slow"]
        try world.request("old", builder.graph(for: builder.run("slow", on: shared)))
        world.settle()
        let key = try key(of: "shared")
        world.records[key] = nil
        world.send(
            .invalidated([Invalidation(key: key, generation: 5, reason: .replaced(by: SolverHarness.coordinator))]))
        #expect(try build(shared) == ["shared"])
        world.finish("slow")
        #expect(world.fulfilled["old"]?.count == 1)
        #expect(world.ran.count { $0 == "slow" } == 1)
    }

    @Test mutating func `a running build rebuilds a revoked result and its dependents`() throws {
        world.held = ["c"]
        try world.request(
            "b", builder.graph(for: builder.run("c", on: builder.run("b", on: builder.run("a", on: base)))))
        world.settle()
        let before = world.ran.count
        for command in ["a", "b"] { world.records[try key(of: command)] = nil }
        world.held = []
        world.send(.invalidated([Invalidation(key: try key(of: "a"), generation: 5, reason: .revoked)]))
        world.settle()
        #expect(world.ran[before...] == ["a", "b", "c"])
        #expect(world.fulfilled["b"]?.count == 1)
    }

    /// Every run produces different files here, so the result reveals all runs that went into it.
    @Test(arguments: withCommitSeeds(0..<200))
    mutating func `no result mixes two runs of a step while records are evicted at random`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        world.random = SplitMix64(seed: ~seed)
        var steps = [base]
        for number in 0..<10 {
            let pick = { steps[Int(random.next() % UInt64(steps.count))] }
            let (root, reading) = (pick(), (0..<number % 3).map { _ in pick() })
            steps.append(builder.run("step \(number)", on: root, reading: reading))
        }
        for _ in 0..<12 {
            try build(steps[4 + Int(random.next() % 7)])
            var (stack, runs) = (world.fulfilled["build"] ?? [], [String: Set<Digest>]())
            while let chain = stack.popLast() {
                guard let layer = chain.layers.last?.id, let run = world.madeLayers[layer] else { continue }
                if runs[run.command, default: []].insert(layer).inserted { stack += run.inputs }
            }
            #expect(runs.filter { $0.key.hasPrefix("step") && $0.value.count > 1 }.keys.sorted() == [])
            let keys = Set(world.records.values.map(\.canonicalKey)).sorted().filter { _ in random.next() % 3 == 0 }
            world.records = world.records.filter { !keys.contains($0.value.canonicalKey) }
        }
    }
}
