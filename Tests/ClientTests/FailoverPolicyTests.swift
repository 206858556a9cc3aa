import Client
import Interfaces
import Testing

struct FailoverPolicyTests {
    private let balancer = APIAddress.tcp(host: "balancer", port: 1234)
    private let other = APIAddress.tcp(host: "other", port: 1234)
    private let socket = APIAddress.unix(path: "/run/node.sock")

    private func fail(
        _ policy: inout FailoverPolicy, _ failure: FailoverPolicy.Failure, at address: APIAddress, second: Int
    ) -> Duration? {
        policy.failed(failure, at: address, start: .seconds(second), now: .seconds(second))
    }

    @Test func `a TCP address is redialed for 30 seconds after a loss`() {
        var policy = FailoverPolicy([balancer])
        let attempts: [(FailoverPolicy.Failure, Int)] = [(.lost, 100), (.unanswered, 101), (.refused, 129)]
        let delays = attempts.map { fail(&policy, $0.0, at: balancer, second: $0.1) }
        #expect(delays == [.zero, .seconds(1), .seconds(1)] && policy.candidates == [balancer])
        #expect(policy.unreachable(at: .seconds(129)) == .seconds(1) && policy.unreachable(at: .seconds(130)) == nil)
        let last = fail(&policy, .refused, at: balancer, second: 130)
        #expect(last == nil)
    }

    @Test func `an address at which no node has ever responded is not redialed`() {
        var policy = FailoverPolicy([balancer, other])
        #expect(policy.unreachable(at: .zero) == nil)
        let delays = [balancer, other].map { fail(&policy, .unanswered, at: $0, second: 0) }
        #expect(delays == [.zero, nil])
    }

    @Test func `failover tries the other addresses first and drops a lost Unix socket`() {
        var policy = FailoverPolicy([balancer, socket, other, balancer])
        _ = fail(&policy, .lost, at: balancer, second: 0)
        #expect(policy.candidates == [socket, other, balancer])
        _ = fail(&policy, .lost, at: socket, second: 1)
        #expect(policy.candidates == [other, balancer])
    }

    @Test(arguments: [FailoverPolicy.Failure.lost, .refused])
    func `a build that keeps killing its coordinators fails over three times`(failure: FailoverPolicy.Failure) {
        var policy = FailoverPolicy([balancer])
        let delays = (1...4).map {
            policy.failed(failure, at: balancer, start: .seconds($0 * 100), now: .seconds($0 * 100 + 60))
        }
        #expect(delays == [.zero, .zero, .zero, nil])
    }
}
