import ClusterModel
import Scheduler
import SeedFixtures
import Solver
import Testing

/// The lifetime of a step that several requesters wait for.
@Suite struct StepSubscribersTests {
    @Test func `a step is cancelled as soon as its last subscriber leaves`() {
        var subscribers = StepSubscribers()
        #expect(subscribers.join() == 1)
        subscribers.started()
        #expect(subscribers.join() == 2)
        #expect(subscribers.leave(1, isLost: false) == .keepRunning)
        #expect(subscribers.leave(2, isLost: false) == .stop)
        #expect(!subscribers.isInterrupted)
        #expect(subscribers.join() == nil)
    }

    @Test func `a step continues for a grace period after its coordinator is lost`() {
        var subscribers = StepSubscribers()
        #expect(subscribers.join() == 1)
        subscribers.started()
        #expect(subscribers.leave(1, isLost: true) == .startGracePeriod(2))
        #expect(subscribers.gracePeriodExpired(2) == .stop)
        #expect(subscribers.isInterrupted)
        #expect(subscribers.join() == nil)
    }

    @Test func `a step that the solver stops for a repair ends at once, as interrupted`() {
        var subscribers = StepSubscribers()
        #expect(subscribers.join() == 1)
        subscribers.started()
        #expect(subscribers.leave(1, isLost: false, isInterrupted: true) == .stop)
        #expect(subscribers.isInterrupted)
    }

    @Test func `a build that fails over and is then cancelled stops its step at once`() {
        var subscribers = StepSubscribers()
        #expect(subscribers.join() == 1)
        subscribers.started()
        #expect(subscribers.leave(1, isLost: true) == .startGracePeriod(2))
        #expect(subscribers.join() == 3)
        // The grace period has ended, whenever its timer fires.
        #expect(subscribers.gracePeriodExpired(2) == .keepRunning)
        #expect(subscribers.leave(3, isLost: false) == .stop)
    }

    @Test func `a loss that is detected after the build has failed over keeps nothing running`() {
        var subscribers = StepSubscribers()
        #expect(subscribers.join() == 1)
        subscribers.started()
        #expect(subscribers.join() == 2)
        #expect(subscribers.leave(1, isLost: true) == .keepRunning)
        #expect(subscribers.leave(2, isLost: false) == .stop)
    }

    @Test func `a step that has not started, or that another node also runs, gets no grace period`() {
        var early = StepSubscribers()
        #expect(early.join() == 1)
        #expect(early.leave(1, isLost: true) == .stop)
        for isLostFirst in [false, true] {
            var subscribers = StepSubscribers()
            #expect(subscribers.join() == 1)
            subscribers.started()
            if isLostFirst {
                #expect(subscribers.leave(1, isLost: true) == .startGracePeriod(2))
                #expect(subscribers.superseded() == .stop)
                #expect(subscribers.gracePeriodExpired(2) == .keepRunning)
            } else {
                #expect(subscribers.superseded() == .keepRunning)
                #expect(subscribers.leave(1, isLost: true) == .stop)
            }
        }
    }

    @Test(arguments: withCommitSeeds(0..<500))
    func `a step runs while it has subscribers, and always stops eventually`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var subscribers = StepSubscribers()
        subscribers.started()
        var present = [subscribers.join()].compactMap(\.self)
        // Only the newest grace period counts.
        var gracePeriods: [Int] = []
        var (isExclusive, isStopped) = (false, false)
        for _ in 0..<60 {
            let effect: StepSubscribers.Effect
            switch random.next() % 6 {
            case 0, 1:
                let number = subscribers.join()
                #expect((number == nil) == isStopped)
                guard let number else { continue }
                present.append(number)
                isExclusive = false
                continue
            case 2, 3, 4:
                guard !present.isEmpty else { continue }
                let isLost = random.next() % 2 == 0
                effect = subscribers.leave(
                    present.remove(at: Int(random.next() % UInt64(present.count))), isLost: isLost)
                isExclusive = present.isEmpty && isLost
                #expect((effect == .stop) == (present.isEmpty && !isLost))
            default:
                guard !gracePeriods.isEmpty else { continue }
                let counts = isExclusive && gracePeriods.count == 1
                effect = subscribers.gracePeriodExpired(gracePeriods.removeFirst())
                #expect((effect == .stop) == counts)
            }
            if case .startGracePeriod(let gracePeriod) = effect { gracePeriods.append(gracePeriod) }
            if effect == .stop { (isExclusive, isStopped) = (false, true) }
        }
        for number in present {
            if case .startGracePeriod(let gracePeriod) = subscribers.leave(number, isLost: true) {
                gracePeriods.append(gracePeriod)
            }
        }
        for gracePeriod in gracePeriods { _ = subscribers.gracePeriodExpired(gracePeriod) }
        #expect(subscribers.join() == nil, "nobody is left, and all waits are over")
    }
}
