import ClusterModel
import OCI
import Testing

@testable import Solver

/// Which content of a cache mount becomes a version, and which version a step starts with.
struct MountStateTests {
    /// Nodes whose directories are sets of the numbers of the steps that wrote to them.
    private struct World {
        struct Node {
            var state = MountState()
            var files: Set<Int> = []
            var running: [(number: Int, step: MountState.Step)] = []
        }

        var nodes = [Node](repeating: Node(), count: 3)
        var layers: [Digest: Set<Int>] = [:]
        var succeeded: Set<Int> = []
        var faults: [String] = []

        var offers: [MountOffer] {
            nodes.indices.compactMap { index in
                nodes[index].state.version.map { MountOffer($0, at: PeerID(rawValue: UInt64(index))) }
            }
        }

        mutating func commit(_ index: Int) {
            guard nodes[index].state.lacksVersion else { return }
            let files = nodes[index].files
            if !files.isSubset(of: succeeded) { faults.append("a version has \(files.subtracting(succeeded))") }
            let id = Digest.of(Array("\(files.sorted())".utf8))
            layers[id] = files
            nodes[index].state.committed(LayerDescriptor(id: id, bytes: 1), entries: 1)
        }

        mutating func start(_ number: Int, _ step: MountState.Step, at index: Int) {
            for node in nodes.indices { commit(node) }
            let state = nodes[index].state
            if state.isIdle {
                if let version = state.choose(among: offers, for: step, on: PeerID(rawValue: UInt64(index))).first {
                    nodes[index].state.took(version)
                    nodes[index].files = layers[version.layer.id] ?? []
                } else if state.isWorthless {
                    nodes[index].state.emptied(for: step, after: offers, unixMilliseconds: 0)
                    nodes[index].files = []
                }
                // So no failure ends the exchange.
                if nodes[index].state.condition == .spoiled { faults.append("step \(number) starts spoiled") }
            }
            nodes[index].state.enter(step)
            nodes[index].running.append((number, step))
            if step.writes { nodes[index].files.insert(number) }
        }

        mutating func end(at index: Int, succeeds: Bool) {
            guard !nodes[index].running.isEmpty else { return }
            let (number, step) = nodes[index].running.removeFirst()
            if succeeds { succeeded.insert(number) }
            nodes[index].state.leave(step, succeeds ? .succeeded(milliseconds: 1) : .failed)
        }

        mutating func restart(_ index: Int) throws {
            var writer = ByteWriter()
            nodes[index].state.encode(to: &writer)
            var reader = ByteReader(writer.bytes)
            nodes[index].state = try MountState(from: &reader)
            nodes[index].running = []
        }
    }

    @Test(arguments: UInt64(0)..<40)
    func `no version has a file of a step that failed, was killed or still runs`(seed: UInt64) throws {
        var (random, world) = (SplitMix64(seed: seed), World())
        for number in 1...300 {
            let (index, draw) = (Int(random.next() % 3), random.next() % 20)
            switch draw {
            case 0..<7: world.start(number, .init(build: random.next() % 4, writes: draw > 0), at: index)
            case 7..<17: world.end(at: index, succeeds: draw > 8)
            case 17: try world.restart(index)
            default: world.commit(index)
            }
        }
        #expect(world.faults.isEmpty && world.layers.count > 5, "\(world.faults)")
    }

    private static func offer(
        _ number: UInt64, at holder: UInt64, bytes: Int64 = 1, _ change: (inout MountStamp) -> Void = { _ in }
    ) -> MountOffer {
        var stamp = MountStamp()
        stamp.number = number
        change(&stamp)
        let layer = LayerDescriptor(id: Digest.of([UInt8(number)]), bytes: bytes)
        return MountOffer(MountVersion(stamp: stamp, layer: layer, entries: 1), at: PeerID(rawValue: holder))
    }

    @Test func `a step takes the newest version that pays, of its own build and generation`() {
        func chosen(_ state: MountState, _ step: MountState.Step, _ offers: MountOffer...) -> [UInt64] {
            state.choose(among: offers, for: step, on: PeerID(rawValue: 0)).map(\.stamp.number)
        }
        let (empty, step) = (MountState(), MountState.Step(build: 7))
        var warm = MountState()
        warm.took(Self.offer(2, at: 0) { $0.builds = [7] }.version)
        let choices: [[UInt64]] = [
            chosen(empty, step, Self.offer(1, at: 1), Self.offer(3, at: 2), Self.offer(2, at: 3)),
            chosen(empty, step, Self.offer(3, at: 1, bytes: 1 << 30), Self.offer(1, at: 0, bytes: 1 << 30)),
            chosen(empty, step, Self.offer(3, at: 1, bytes: 1 << 30) { $0.milliseconds = 60_000 }),
            chosen(empty, .init(build: 7, renewal: 7), Self.offer(3, at: 1), Self.offer(1, at: 2) { $0.renewal = 7 }),
            chosen(warm, step, Self.offer(3, at: 1)),
            chosen(warm, .init(build: 7, isLocked: true), Self.offer(3, at: 1)),
            chosen(warm, .init(build: 8), Self.offer(2, at: 1), Self.offer(1, at: 2) { $0.generation = 1 }),
        ]
        #expect(choices == [[3, 2], [1], [3], [1], [], [3], [1]])
    }

    @Test func `a node outside the circle is found through it, and one inside only by its own word`() {
        let (mount, members) = (Digest.of([1]), (0..<500).map { PeerID(rawValue: $0) })
        let asked = MountRegister.asked(for: mount, among: members)
        let outside = members.filter { !asked.contains($0) }
        var register = MountRegister()
        for (number, holder) in [outside[0], outside[1], outside[2], asked[1]].enumerated() {
            register.note(Self.offer(UInt64(number), at: 0).version, of: mount, at: holder)
        }
        register.note(nil, of: mount, at: outside[1])
        let found = MountRegister.trusted(
            [(asked[0], register.offers(of: mount))], asked: Set(asked), live: Set(members).subtracting([outside[2]]))
        #expect(asked.count == MountRegister.askedMax && found.map(\.holder) == [outside[0]])
    }
}
