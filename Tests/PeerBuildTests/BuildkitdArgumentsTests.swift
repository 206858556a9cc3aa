internal import ArgumentParser
internal import GarbageCollection
internal import Foundation
internal import Testing

@testable internal import PeerBuild

@Suite struct BuildkitdArgumentsTests {
    private static func configuration(_ line: String, inherited: [String] = []) throws -> NodeConfiguration {
        let flags = try BuildkitdArguments(line.split(separator: " ").map(String.init))
        return try NodeCommand.parse(flags.passed)
            .resolved(environment: [:], inherited: inherited, as: flags)
    }

    @Test func `the flags of buildkitd become settings, and those without effect get a remark`() throws {
        let read = try Self.configuration(
            """
            --allow-insecure-entitlement security.insecure --allow-insecure-entitlement=network.host,device -debug \
            --oci-worker=true --containerd-worker false --oci-max-parallelism 3 --oci-worker-gc=false \
            --oci-worker-gc-keepstorage 10,,30 --oci-worker-labels a=b --oci-worker-no-process-sandbox \
            --oci-worker-snapshotter native -name=n --join seed:1
            """)
        var expected = try Self.configuration("--name n --join seed:1 --log-level debug --slots 3 --spare-slots 0")
        expected.entitlements = [.securityInsecure, .networkHost, .device]
        expected.labels = ["a": "b"]
        expected.disk.collects = false
        (expected.disk.reserved, expected.disk.maximum) = (.bytes(10_000_000), .bytes(30_000_000))
        expected.sharesPIDNamespace = true
        expected.remarks = ["--oci-worker-snapshotter has no effect in PeerBuild"]
        #expect(read == expected)
        #expect(read.root == BuildkitdArguments.root)
    }

    @Test(arguments: [
        "--oci-worker-apparmor-profile p", "--oci-worker-selinux --debug", "--proxy-network", "--oci-worker=false",
        "--containerd-worker=true", "--debug=perhaps", "--oci-worker-gc-keepstorage 1,2,3,4", "--addr", "--addr fd://",
    ])
    func `a flag that a node cannot follow is refused`(line: String) {
        #expect(throws: NodeConfigurationError.self) { try Self.configuration(line) }
    }

    @Test func `inherited sockets are served once, and checked like other addresses`() throws {
        let read = try Self.configuration("--addr fd://,unix:///a,unix:///b", inherited: ["unix:///b"])
        #expect(read.addresses.map(\.description) == ["unix:///b", "unix:///a"])
        #expect(throws: NodeConfigurationError.self) { try Self.configuration("", inherited: ["tcp://[::]:1234"]) }
    }
}
