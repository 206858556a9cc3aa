import ControlAPI
import Testing

/// An attached client's view of a build that moves to another coordinator.
struct AttachStateTests {
    private typealias Look = (second: Int, status: AttachState.BuildStatus, step: AttachState.Step)

    /// `whole` lists the seconds at which a followed log ends.
    private func check(wasRunning: Bool = false, whole: Set<Int> = [], _ looks: [Look]) {
        var state = AttachState(wasRunning: wasRunning)
        for look in looks {
            let step = state.next(look.status, now: .seconds(look.second))
            #expect(step == look.step, "at \(look.second) s")
            if whole.contains(look.second) { state.followed() }
        }
    }

    @Test func `an attached client sees a build's log once, live or from the history record`() {
        check([(0, .ended(created: 1), .end(showsLog: true))])
        check(
            whole: [0],
            [(0, .running(created: 1), .follow(created: 1)), (1, .ended(created: 1), .end(showsLog: false))])
    }

    @Test func `attach waits 3 seconds for an unknown build, and 45 seconds for a lost one to fail over`() {
        check([(0, .nothing, .wait), (2, .nothing, .wait), (3, .nothing, .unknown)])
        check(wasRunning: true, [(0, .nothing, .announceLoss), (44, .nothing, .wait), (45, .nothing, .lost)])
    }

    @Test func `a stopping coordinator's failure counts only if the build does not continue`() {
        let stopped = AttachState.BuildStatus.interrupted(created: 1, ago: .zero)
        check([(0, stopped, .announceLoss), (1, .running(created: 2), .follow(created: 2))])
        check([(0, stopped, .announceLoss), (45, stopped, .end(showsLog: true))])
        check([(0, .interrupted(created: 1, ago: .seconds(45)), .end(showsLog: true))])
    }

    @Test func `the earlier of two coordinators is ignored, even while the later one is unreachable`() {
        check([
            (0, .running(created: 2), .follow(created: 2)), (1, .running(created: 1), .announceLoss),
            (2, .ended(created: 1), .wait), (3, .ended(created: 2), .end(showsLog: true)),
        ])
    }
}
