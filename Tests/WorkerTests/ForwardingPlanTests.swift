internal import Testing

@testable import Worker

@Suite struct ForwardingPlanTests {
    private typealias Machine = ForwardingPlan.Machine
    private typealias Restriction = ForwardingPlan.Restriction

    @Test func `an interface that has forwarded before is not restricted`() {
        let machine: Machine = Machine(interfaces: [2, 3], closedToIPv4: [2])
        let plan: ForwardingPlan = ForwardingPlan(for: machine, known: Restriction(), needsIPv6: false)
        #expect(plan.restriction == Restriction(v4: [2]))
        #expect(plan.opensIPv4 == [2])
        #expect(!plan.opensIPv6)
    }

    @Test(arguments: [false, true])
    func `a router is left alone`(routesIPv6: Bool) {
        let machine: Machine = Machine(
            interfaces: [2, 3], routesIPv4: true, closedToIPv4: [3], forwardsIPv6: true, routesIPv6: routesIPv6)
        let plan: ForwardingPlan = ForwardingPlan(for: machine, known: Restriction(), needsIPv6: true)
        #expect(plan.restriction.isEmpty)
        #expect(plan.opensIPv4.isEmpty)
        #expect(!plan.opensIPv6)
    }

    @Test func `a restriction follows the interfaces that come and go`() {
        let machine: Machine = Machine(interfaces: [2, 7], closedToIPv4: [7], forwardsIPv6: true)
        let known: Restriction = Restriction(v4: [2, 3], v6: [2, 3])
        let plan: ForwardingPlan = ForwardingPlan(for: machine, known: known, needsIPv6: false)
        #expect(plan.restriction == Restriction(v4: [2, 7], v6: [2, 7]))
    }

    @Test(arguments: [false, true])
    func `a program that turns forwarding on ends the restriction of its family only`(isIPv4: Bool) {
        let machine: Machine = Machine(interfaces: [2], routesIPv4: isIPv4, forwardsIPv6: true, routesIPv6: !isIPv4)
        let plan: ForwardingPlan = ForwardingPlan(for: machine, known: Restriction(v4: [2], v6: [2]), needsIPv6: true)
        #expect(plan.restriction == (isIPv4 ? Restriction(v6: [2]) : Restriction(v4: [2])))
    }
}
