internal import CacheMap
internal import ClusterModel
internal import Foundation
internal import LLB
internal import OCI
internal import Solver
internal import SwiftProtobuf

/// The builds of a seed, as real LLB graphs with what each step costs.
///
/// 25 builds share a base image of 100 to 400 MB, and 5 of them a step on it that installs 50 to 300 MB in 10 s and more.
/// Four builds of five come within the first 10 s. They have 1 to 8 stages of 1 to 3 steps on that step, and a last step on
/// the base that reads all stages. Steps take 1 to 111 s, half of them less than 6 s, and write 1 to 500 MB. The fifth build
/// is small: one step of 1 to 2 s on the base, some time in the first two minutes, when all queues are full.
struct BuildWorkload {
    /// What a vertex takes, on any node.
    struct Cost {
        var seconds: Double
        var bytes: Int64
        /// Images are pulled without one.
        var takesSlot = true
        var isOfSmallBuild = false
    }

    struct Build {
        var number: Int
        var graph: DefinitionGraph
        var target: Edge
        var arrivalSeconds: Double
        var isSmall: Bool

        var id: BuildID { BuildID("\(number)") }
    }

    /// Of a hundred steps, so many have a text that no build has had before.
    private static let newPercent = 20
    /// An earlier run of a step took up to so many percent less or more.
    private static let noisePercent = 30

    /// Of links and of the registry, in bytes a second.
    static let rate = 100_000_000.0
    /// Values, and how many of a hundred steps have them.
    private static let stepSeconds = [
        (1, 15), (2, 15), (3, 15), (5, 15), (8, 13), (13, 10), (21, 8), (34, 5), (55, 3), (89, 1),
    ]
    private static let stepMegabytes = [
        (1, 20), (2, 15), (5, 15), (10, 15), (20, 12), (50, 10), (100, 7), (200, 4), (500, 2),
    ]

    private(set) var builds: [Build] = []
    private(set) var costs: [Digest: Cost] = [:]
    /// When the last build would end with endless slots and links: its arrival and its longest chain.
    private(set) var chainSeconds = 0.0
    private let seed: UInt64
    private var definition = Pb_Definition()

    /// Makes the builds of these numbers; each is the same whichever others there are.
    init(seed: UInt64, numbers: [Int]) throws {
        self.seed = seed
        for number in numbers { try addBuild(number) }
    }

    /// The time of all steps that take a slot, each once however many builds share it.
    var workSeconds: Double { costs.values.filter(\.takesSlot).map(\.seconds).sorted().reduce(0, +) }

    /// The steps of a build that its run before had too, with the times that they took then.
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

    private mutating func addBuild(_ number: Int) throws {
        definition = Pb_Definition()
        var (ofBase, random) = (source(1, number / 25), source(3, number))
        let bytes = Int64(100 + ofBase.below(301)) * 1_000_000
        let base = try add(
            .with { $0.source.identifier = "docker-image://base-\(number / 25)" },
            Cost(seconds: Double(bytes) / Self.rate, bytes: bytes, takesSlot: false))
        let isSmall = number % 5 == 4
        let arrival = Double(random.below(isSmall ? 120_000 : 10_000)) / 1_000
        let quick = Cost(seconds: Double(100 + random.below(101)) / 100, bytes: 1_000_000, isOfSmallBuild: true)
        let last =
            isSmall ? try run("configure \(number)", on: [base], quick) : try addStages(of: number, on: base, &random)
        definition.def.append(try Pb_Op.with { $0.inputs = [Self.input(last)] }.serializedData())
        let graph = try DefinitionGraph(definition)
        var ends: [Digest: Double] = [:]
        for vertex in graph.vertices {
            // What it shares with an earlier build may have begun before it came.
            let isOwn = vertex.digest != base && !vertex.name.hasPrefix("install")
            let ready = vertex.inputs.compactMap { ends[$0.vertex] }.reduce(isOwn ? arrival : 0, max)
            ends[vertex.digest] = ready + (costs[vertex.digest]?.seconds ?? 0)
        }
        chainSeconds = max(chainSeconds, ends[last] ?? 0)
        builds.append(
            Build(
                number: number, graph: graph, target: Edge(vertex: last, output: 0), arrivalSeconds: arrival,
                isSmall: isSmall))
    }

    private mutating func addStages(of number: Int, on base: Digest, _ random: inout SplitMix64) throws -> Digest {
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

    /// A step on the first input that reads the others.
    private mutating func run(_ command: String, on inputs: [Digest], _ cost: Cost) throws -> Digest {
        var operation = Pb_Op()
        operation.inputs = inputs.map(Self.input)
        operation.exec.meta.args = [Self.spelled(command)]
        operation.exec.mounts = inputs.indices.map { index in
            var mount = Pb_Mount()
            (mount.dest, mount.input) = (index == 0 ? "/" : "/stage\(index)", Int64(index))
            (mount.output, mount.readonly) = index == 0 ? (0, false) : (-1, true)
            return mount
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

    /// The text with a letter for each digit: nodes take texts that differ only in numbers for the same step.
    private static func spelled(_ text: String) -> String {
        String(decoding: text.utf8.map { (48...57).contains($0) ? $0 + 49 : $0 }, as: UTF8.self)
    }

    private static func input(_ digest: Digest) -> Pb_Input { .with { $0.digest = digest.description } }
}
