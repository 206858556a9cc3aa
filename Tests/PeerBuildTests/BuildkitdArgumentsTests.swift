internal import ArgumentParser
internal import ClusterModel
internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import Interfaces
internal import Testing
internal import Worker

@testable internal import PeerBuild

@Suite struct BuildkitdArgumentsTests {
    private static func configuration(_ line: String, inherited: [String] = []) throws -> LoadedConfiguration {
        let flags = try BuildkitdArguments(line.split(separator: " ").map(String.init))
        return try NodeCommand.parse(flags.passed)
            .load(environment: [:], inherited: inherited, as: flags)
    }

    @Test func `buildkitd's flags become settings, and those without effect produce a warning`() throws {
        let read = try Self.configuration(
            """
            --allow-insecure-entitlement security.insecure --allow-insecure-entitlement=network.host,device -debug \
            --oci-worker=true --containerd-worker false --oci-max-parallelism 3 --oci-worker-gc=false \
            --oci-worker-gc-keepstorage 10,,30 --oci-worker-labels a=b --oci-worker-no-process-sandbox \
            --oci-worker-snapshotter native -name=n --join seed:1
            """)
        let configuration = read.configuration
        #expect(configuration.name == "n")
        #expect(configuration.root == BuildkitdArguments.root)
        #expect(configuration.cluster.join == ["seed:1"])
        #expect(configuration.log.level == .debug)
        #expect(configuration.worker.slots == 3)
        #expect(configuration.worker.spareSlots == 0)
        #expect(configuration.worker.entitlements == [.securityInsecure, .networkHost, .device])
        #expect(configuration.worker.labels == ["a": "b"])
        #expect(configuration.worker.sharesPIDNamespace)
        #expect(!configuration.disk.collects)
        #expect(configuration.disk.reserved == .bytes(10_000_000))
        #expect(configuration.disk.minimumFree == nil)
        #expect(configuration.disk.maximum == .bytes(30_000_000))
        #expect(read.warnings == ["--oci-worker-snapshotter has no effect in PeerBuild"])
    }

    @Test(arguments: [
        "--oci-worker-apparmor-profile p", "--oci-worker-selinux --debug", "--oci-worker=false",
        "--containerd-worker=true", "--debug=perhaps", "--oci-worker-gc-keepstorage 1,2,3,4", "--addr", "--addr fd://",
    ])
    func `an unsupported buildkitd flag is rejected`(line: String) {
        #expect(throws: ConfigurationError.self) { try Self.configuration(line) }
    }

    @Test(arguments: [
        ("", StepNetworkMode.host), ("--addr tcp://127.0.0.1:1234", .automatic), ("--oci-worker-net bridge", .bridge),
        ("--addr unix:///a --addr tcp://0.0.0.0:1234 --insecure", .automatic), ("--cluster-key-file /key", .automatic),
    ])
    func `steps share the network of a buildkitd that has only Unix sockets`(
        line: String, mode: StepNetworkMode
    )
        throws
    {
        #expect(try Self.configuration(line).configuration.worker.networkMode == mode)
    }

    @Test func `inherited sockets are served once, and checked like other addresses`() throws {
        let read = try Self.configuration("--addr fd://,unix:///a,unix:///b", inherited: ["unix:///b"])
        #expect(read.configuration.api.addresses.map(\.description) == ["unix:///b", "unix:///a"])
        #expect(throws: ConfigurationError.self) { try Self.configuration("", inherited: ["tcp://[::]:1234"]) }
    }
}
