internal import Authorization
internal import ClusterModel
internal import Interfaces
internal import Testing

@testable internal import Daemon
@testable internal import PeerBuild

/// The limits that `peerbuild whoami` shows.
struct ClientLimitsTests {
    private func limits(of scope: String, keys: Set<String>) throws -> [String] {
        let toml = """
            steps.timeout = "3h"
            [scope."shop"]
            slots = 16
            step-timeout = "4h"
            [scope."shop/main"]
            entitlements = ["network.host"]
            node-credentials = true
            [scope."shop/*/pr-*"]
            slots = 4
            egress-allow = []
            [scope."bank"]
            slots = 1
            """
        return try LoadedConfiguration(toml: toml).configuration.limits(
            of: #require(CacheScope(scope)), disk: [DiskOwner(.root, isUntrusted: true): 1 << 30],
            savedImageQuota: 8 << 30
        )
        .filter { keys.contains($0.key) }.map { "\($0.key)=\($0.values.joined()) \($0.scope)" }.sorted()
    }

    @Test func `a client sees the strictest limits and its shared budgets, but no grant of an ancestor`() throws {
        let keys: Set = ["slots", "step-timeout", "entitlements", "node-credentials", "egress-allow"]
        #expect(
            try limits(of: "shop/main", keys: keys) == [
                "entitlements=network.host shop/main", "node-credentials=true shop/main", "slots=16 shop",
                "step-timeout=3h shop/main",
            ])
        #expect(
            try limits(of: "shop/main/pr-7", keys: keys) == [
                "egress-allow= shop/main/pr-7", "entitlements=none shop/main/pr-7", "slots=12 shop",
                "slots=4 shop/main/pr-7", "step-timeout=1h shop/main/pr-7",
            ])
    }

    @Test func `an untrusted client sees the defaults that follow the size of the cache`() throws {
        #expect(
            try limits(of: "shop/main/pr-7", keys: ["max-used-space", "saved-image-quota"]) == [
                "max-used-space=1GiB /",
                "saved-image-quota=2GiB shop/main/pr-7", "saved-image-quota=3GiB shop", "saved-image-quota=4GiB /",
            ])
    }
}
