internal import CacheMap
internal import ClusterModel
internal import Foundation
internal import LLB
internal import OCI
internal import Solver
internal import SwiftProtobuf

/// The builds of a seed, as real LLB graphs with the cost of each step.
///
/// Each 25 builds share a base image of 100 to 400 MB, and each 5 share a step that installs 50 to 300 MB in 10 s or
/// more. Four of five builds arrive within the first 10 s. They have 1 to 8 stages of 1 to 3 steps on top of the shared
/// step, and a last step on the base that reads all stages. Steps take 1 to 111 s, half of them less than 6 s, and
/// write 1 to 500 MB. Every fifth build is small: one step of 1 to 2 s on the base, arriving within the first two
/// minutes, when all queues are full.
struct BuildWorkload {
    /// The cost of a vertex on any node.
    struct Cost {
        var seconds: Double
        var bytes: Int64
        /// False for image pulls.
        var takesSlot = true
        var isOfSmallBuild = false
        /// The CPUs that it keeps busy.
        var cpus = 1.0
        var memoryBytes: Int64 = 0
    }

    struct Build {
        /// Its position in `builds`.
        var index: Int
        var scope: CacheScope
        var ignoresCache = false
        var graph: DefinitionGraph
        var target: Edge
        /// Nil if it arrives when the previous build has returned.
        var arrivalSeconds: Double?
        var isSmall: Bool
        /// The steps of a build of a `MixedWorkload`.
        var recorded: [MixedWorkload.Step] = []

        var id: BuildID { BuildID("\(index)") }
    }

    /// The percentage of steps whose command no earlier build had.
    private static let newPercent = 20
    /// An earlier run of a step differed from its run time by up to this percentage.
    private static let noisePercent = 30

    /// The rate of links and of the registry, in bytes per second.
    static let rate = 100_000_000.0
    /// Values with their frequency in percent.
    private static let stepSeconds = [
        (1, 15), (2, 15), (3, 15), (5, 15), (8, 13), (13, 10), (21, 8), (34, 5), (55, 3), (89, 1),
    ]
    private static let stepMegabytes = [
        (1, 20), (2, 15), (5, 15), (10, 15), (20, 12), (50, 10), (100, 7), (200, 4), (500, 2),
    ]

    private(set) var builds: [Build] = []
    private(set) var costs: [Digest: Cost] = [:]
    /// The time at which the last build would end with unlimited slots and links: its arrival plus its critical path.
    private(set) var chainSeconds = 0.0
    private let seed: UInt64
    private let branches: BuildRun.Branches?
    private let sharing: BuildRun.CacheMounts.Sharing?
    private var definition = Pb_Definition()

    /// Generates the builds of these requests; each graph is independent of which others are included.
    init(
        seed: UInt64, requests: [BuildScript.Request], branches: BuildRun.Branches?, mixed: MixedWorkload?,
        sharing: BuildRun.CacheMounts.Sharing?
    ) throws {
        self.sharing = sharing
        self.branches = branches
        self.seed = seed
        for request in requests {
            if let mixed { try addBuild(request.number, of: mixed) } else { try addBuild(request) }
        }
    }

    subscript(id: BuildID) -> Build {
        guard let index = Int(id.rawValue) else { preconditionFailure("build \(id) is not in the workload") }
        return builds[index]
    }

    /// The total time of all steps that take a slot; shared steps count once.
    var workSeconds: Double { costs.values.filter(\.takesSlot).map(\.seconds).sorted().reduce(0, +) }

    /// Returns the steps that the build's previous run had too, with their run times then.
    func earlierRun(of build: Build, _ random: inout SplitMix64) -> [(name: String, seconds: Double)] {
        build.graph.vertices.compactMap { vertex in
            var ofStep = source(4, Int(vertex.digest.bytes.prefix(3).reduce(0) { $0 << 8 | Int($1) }))
            guard let cost = costs[vertex.digest], cost.takesSlot, ofStep.below(100) >= Self.newPercent else {
                return nil
            }
            let percent = 100 - Self.noisePercent + random.below(2 * Self.noisePercent + 1)
            return (vertex.name, cost.seconds * Double(percent) / 100)
        }
    }

    /// Returns the cache key of a base image.
    static func key(ofSource digest: Digest) -> CacheKey {
        CacheKeyDerivation.sourceKey(kind: "image", identity: [digest.hex])
    }

    private func source(_ kind: UInt64, _ number: Int) -> SplitMix64 {
        SplitMix64(seed: SplitMix64.mix(SplitMix64.mix(seed) &+ kind << 32 &+ UInt64(number)))
    }

    private static func draw(_ table: [(Int, Int)], _ random: inout SplitMix64) -> Int {
        var rest = random.below(100)
        for (value, share) in table {
            rest -= share
            if rest < 0 { return value }
        }
        preconditionFailure("the shares of \(table) are less than 100")
    }

    private static func cost(_ random: inout SplitMix64) -> Cost {
        let seconds = Double(draw(stepSeconds, &random) * (100 + random.below(26))) / 100
        return Cost(seconds: seconds, bytes: Int64(draw(stepMegabytes, &random)) * 1_000_000)
    }

    private mutating func addBuild(_ request: BuildScript.Request) throws {
        let number = request.number
        definition = Pb_Definition()
        var (ofBase, random) = (source(1, number / 25), source(3, number))
        let bytes = branches?.baseBytes ?? Int64(100 + ofBase.below(301)) * 1_000_000
        let base = try add(
            .with { $0.source.identifier = "docker-image://base-\(number / 25)" },
            Cost(seconds: Double(bytes) / Self.rate, bytes: bytes, takesSlot: false))
        let isSmall = number % 5 == 4
        let arrival = Double(random.below(isSmall ? 120_000 : 10_000)) / 1_000
        let quick = Cost(seconds: Double(100 + random.below(101)) / 100, bytes: 1_000_000, isOfSmallBuild: true)
        let last =
            isSmall ? try run("configure \(number)", on: [base], quick) : try addStages(of: number, on: base, &random)
        definition.def.append(try Pb_Op.with { $0.inputs = [Self.input(last)] }.serializedData())
        var build = Build(
            index: builds.count, scope: request.scope, graph: try DefinitionGraph(definition),
            target: Edge(vertex: last, output: 0), isSmall: isSmall)
        switch request.kind {
        case .build:
            build.arrivalSeconds = arrival
            var ends: [Digest: Double] = [:]
            for vertex in build.graph.vertices {
                // A step shared with an earlier build may have started before this one arrived.
                let isOwn = vertex.digest != base && !vertex.name.hasPrefix("install")
                let ready = vertex.inputs.compactMap { ends[$0.vertex] }.reduce(isOwn ? arrival : 0, max)
                ends[vertex.digest] = ready + (costs[vertex.digest]?.seconds ?? 0)
            }
            chainSeconds = max(chainSeconds, ends[last] ?? 0)
        case .noCache(let second):
            // As the Dockerfile frontend does, which takes base images from the cache all the same.
            for vertex in build.graph.vertices where vertex.digest != base {
                definition.metadata[vertex.digest.description] = .with { $0.ignoreCache = true }
            }
            build.graph = try DefinitionGraph(definition)
            (build.ignoresCache, build.arrivalSeconds) = (true, Double(second))
        case .rebuild: build.arrivalSeconds = builds.isEmpty ? 0 : nil
        }
        builds.append(build)
    }

    private mutating func addBuild(_ number: Int, of mixed: MixedWorkload) throws {
        definition = Pb_Definition()
        let steps = mixed.kinds[number % mixed.kinds.count]
        var last = try add(
            .with { $0.source.identifier = "docker-image://base" },
            Cost(seconds: 0.1, bytes: 1_000_000, takesSlot: false))
        for step in steps {
            let cost = Cost(
                seconds: step.seconds, bytes: 1_000_000, cpus: step.cpuSeconds / step.seconds,
                memoryBytes: step.peakMemoryBytes)
            last = try run("\(step.build): \(step.name)", on: [last], cost, environment: ["BUILD=\(number)"])
        }
        definition.def.append(try Pb_Op.with { $0.inputs = [Self.input(last)] }.serializedData())
        builds.append(
            Build(
                index: builds.count, scope: .root, graph: try DefinitionGraph(definition),
                target: Edge(vertex: last, output: 0),
                arrivalSeconds: number < mixed.kinds.count ? 0 : mixed.startSeconds,
                isSmall: false, recorded: steps))
    }

    private mutating func addStages(of number: Int, on base: Digest, _ random: inout SplitMix64) throws -> Digest {
        if let branches {
            let cost = Cost(seconds: branches.seconds, bytes: branches.resultBytes)
            var last = base
            for _ in 0..<branches.rounds {
                let ends = try (0..<2).map { try run("compile \(number) \($0)", on: [last], cost) }
                last = try run("package \(number)", on: [last] + ends, Cost(seconds: 0.01, bytes: 1_000))
            }
            return last
        }
        var ofGroup = source(2, number / 5)
        let install = Cost(seconds: 10 + Self.cost(&ofGroup).seconds, bytes: Int64(50 + ofGroup.below(251)) * 1_000_000)
        let shared = try run("install \(number / 5)", on: [base], install)
        var stages: [Digest] = []
        for stage in 0...random.below(8) {
            var last = shared
            for step in 0...random.below(3) {
                last = try run("compile \(number) \(stage) \(step)", on: [last], Self.cost(&random))
            }
            stages.append(last)
        }
        return try run("package \(number)", on: [base] + stages, Self.cost(&random))
    }

    /// Adds a step that builds on the first input and reads the others.
    private mutating func run(
        _ command: String, on inputs: [Digest], _ cost: Cost, environment: [String] = []
    ) throws -> Digest {
        var operation = Pb_Op()
        operation.exec.meta.env = environment
        operation.inputs = inputs.map(Self.input)
        operation.exec.meta.args = [Self.spelled(command)]
        operation.exec.mounts = inputs.indices.map { index in
            var mount = Pb_Mount()
            (mount.dest, mount.input) = (index == 0 ? "/" : "/stage\(index)", Int64(index))
            (mount.output, mount.readonly) = index == 0 ? (0, false) : (-1, true)
            return mount
        }
        if let sharing {
            var mount = Pb_Mount()
            (mount.dest, mount.input, mount.output, mount.mountType) = ("/cache", -1, -1, .cache)
            mount.cacheOpt.id = "cache"
            mount.cacheOpt.sharing = sharing == .shared ? .shared : sharing == .locked ? .locked : .private
            operation.exec.mounts.append(mount)
        }
        return try add(operation, cost)
    }

    private mutating func add(_ operation: Pb_Op, _ cost: Cost) throws -> Digest {
        let bytes: [UInt8] = try operation.serializedBytes()
        definition.def.append(Data(bytes))
        let digest = Digest.of(bytes)
        costs[digest] = cost
        return digest
    }

    /// Replaces each digit with a letter, because nodes treat names that differ only in digits as the same step.
    private static func spelled(_ text: String) -> String {
        String(decoding: text.utf8.map { (48...57).contains($0) ? $0 + 49 : $0 }, as: UTF8.self)
    }

    private static func input(_ digest: Digest) -> Pb_Input { .with { $0.digest = digest.description } }
}
