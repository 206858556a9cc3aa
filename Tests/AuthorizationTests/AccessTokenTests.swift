import Authorization
import ClusterModel
import Testing

struct AccessTokenTests {
    private static let scope = CacheScope("shop/main") ?? .root

    private func token(
        name: String = "ci", repositories: [String] = [], seconds: Int = 60, certificateExpiry: Int = .max
    ) throws -> AccessToken {
        let client = ClientIdentity(name: name, role: .admin, expiry: certificateExpiry)
        return try AccessToken(for: client, scope: Self.scope, repositories: repositories, seconds: seconds, at: 1_000)
    }

    @Test(arguments: ["ci", "", "github:acme/shop", "a\n\nb c"], [[], ["app"], ["app", "team/app"]])
    func `claims survive encoding, whatever the client's name contains`(name: String, repositories: [String]) throws {
        let original = try token(name: name, repositories: repositories)
        #expect(AccessToken(claims: original.claims) == original)
    }

    @Test func `an administrator's token only reads`() throws {
        #expect(try token().identity == ClientIdentity(name: "ci", role: .read, scope: Self.scope, expiry: 1_060))
    }

    @Test(arguments: [(Int.max, 1_060), (1_030, 1_030)])
    func `a token ends with its lifetime or its certificate`(certificateExpiry: Int, last: Int) throws {
        let token = try token(certificateExpiry: certificateExpiry)
        #expect(token.access(to: "app", at: last) == .allowed(Self.scope))
        #expect(token.dashboardDenial(at: last) == nil && token.dashboardDenial(at: last + 1) != nil)
        guard case .unauthorized = token.access(to: nil, at: last + 1) else { throw Unexpected() }
    }

    @Test(arguments: ["team", "team/app/x", "team/app2", "app", ""])
    func `a limited token allows the login and its own repository, and no other`(other: String) throws {
        let token = try token(repositories: ["team/app"])
        #expect(token.access(to: nil, at: 1_000) == .allowed(Self.scope))
        #expect(token.access(to: "team/app", at: 1_000) == .allowed(Self.scope))
        guard case .denied = token.access(to: other, at: 1_000) else { throw Unexpected() }
    }

    @Test(arguments: [Int.min, 0, AccessToken.secondsMax + 1, Int.max])
    func `a lifetime outside the limits is refused`(seconds: Int) {
        #expect(throws: AccessToken.Invalid.self) { try token(seconds: seconds) }
    }

    @Test(arguments: [[""], ["a b"], ["a\nb"], ["app:1"], ["App"], Array(repeating: "app", count: 17)])
    func `invalid repositories are refused`(repositories: [String]) {
        #expect(throws: AccessToken.Invalid.self) { try token(repositories: repositories) }
    }

    private struct Unexpected: Error {}
}
