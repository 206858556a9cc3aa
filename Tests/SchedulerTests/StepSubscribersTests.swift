import ClusterModel
import Scheduler
import Solver
import Testing

/// How long a step goes on that others wait for.
@Suite struct StepSubscribersTests {
    @Test func `a step ends with the last who wants it, and at once`() {
        var audience = StepSubscribers()
        #expect(audience.join() == 1)
        audience.begun()
        #expect(audience.join() == 2)
        #expect(audience.leave(1, isLost: false) == .goOn)
        #expect(audience.leave(2, isLost: false) == .stop)
        #expect(audience.join() == nil)
    }

    @Test func `a step whose home is lost goes on for a while`() {
        var audience = StepSubscribers()
        #expect(audience.join() == 1)
        audience.begun()
        #expect(audience.leave(1, isLost: true) == .goOnAlone(2))
        #expect(audience.giveUp(2) == .stop)
        #expect(audience.join() == nil)
    }

    @Test func `a build that comes back and is cancelled ends its step at once`() {
        var audience = StepSubscribers()
        #expect(audience.join() == 1)
        audience.begun()
        #expect(audience.leave(1, isLost: true) == .goOnAlone(2))
        #expect(audience.join() == 3)
        // The wait for it is over, whenever that is noticed.
        #expect(audience.giveUp(2) == .goOn)
        #expect(audience.leave(3, isLost: false) == .stop)
    }

    @Test func `a loss that is noticed after the build has come back keeps nothing running`() {
        var audience = StepSubscribers()
        #expect(audience.join() == 1)
        audience.begun()
        #expect(audience.join() == 2)
        #expect(audience.leave(1, isLost: true) == .goOn)
        #expect(audience.leave(2, isLost: false) == .stop)
    }

    @Test func `a step that has not begun, or that another node runs too, is not kept for a lost home`() {
        var early = StepSubscribers()
        #expect(early.join() == 1)
        #expect(early.leave(1, isLost: true) == .stop)
        for isLostFirst in [false, true] {
            var audience = StepSubscribers()
            #expect(audience.join() == 1)
            audience.begun()
            if isLostFirst {
                #expect(audience.leave(1, isLost: true) == .goOnAlone(2))
                #expect(audience.overtaken() == .stop)
                #expect(audience.giveUp(2) == .goOn)
            } else {
                #expect(audience.overtaken() == .goOn)
                #expect(audience.leave(1, isLost: true) == .stop)
            }
        }
    }

    @Test(arguments: UInt64(0)..<500)
    func `a step runs as long as somebody wants it, and never without an end`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var audience = StepSubscribers()
        audience.begun()
        var present = [audience.join()].compactMap(\.self)
        // The newest wait for a lost home is the one that counts.
        var vigils: [Int] = []
        var (isAlone, isStopped) = (false, false)
        for _ in 0..<60 {
            let effect: StepSubscribers.Effect
            switch random.next() % 6 {
            case 0, 1:
                let number = audience.join()
                #expect((number == nil) == isStopped)
                guard let number else { continue }
                present.append(number)
                isAlone = false
                continue
            case 2, 3, 4:
                guard !present.isEmpty else { continue }
                let isLost = random.next() % 2 == 0
                effect = audience.leave(present.remove(at: Int(random.next() % UInt64(present.count))), isLost: isLost)
                isAlone = present.isEmpty && isLost
                #expect((effect == .stop) == (present.isEmpty && !isLost))
            default:
                guard !vigils.isEmpty else { continue }
                let counts = isAlone && vigils.count == 1
                effect = audience.giveUp(vigils.removeFirst())
                #expect((effect == .stop) == counts)
            }
            if case .goOnAlone(let vigil) = effect { vigils.append(vigil) }
            if effect == .stop { (isAlone, isStopped) = (false, true) }
        }
        for number in present {
            if case .goOnAlone(let vigil) = audience.leave(number, isLost: true) { vigils.append(vigil) }
        }
        for vigil in vigils { _ = audience.giveUp(vigil) }
        #expect(audience.join() == nil, "nobody is left, and all waits are over")
    }
}
