import CacheMap
import CacheRecords
import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import RegistryFixtures
import Sodium
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Dry runs, each compared with the real build that follows it.
@Suite(.serialized, .timeLimit(.minutes(3))) struct DryRunTests {
    private typealias Change = (inout BuildRequest) -> Void

    /// Four vertices: the client's directory, a copy of it, a step, and a copy of the step's file.
    private static func definition(
        _ script: String = "echo 1 > /o", ignoresCache: Bool = false, endsAtStep: Bool = false
    ) throws -> Pb_Definition {
        func copy(_ path: String, of input: Pb_Input) -> Pb_Op {
            var action = Pb_FileAction()
            (action.input, action.secondaryInput) = (-1, 0)
            action.copy = .with {
                ($0.src, $0.dest, $0.mode, $0.timestamp, $0.dirCopyContents) = (path, path, -1, -1, true)
            }
            return .with { ($0.inputs, $0.file.actions) = ([input], [action]) }
        }
        var graph = TestGraph()
        let directory = graph.directory()
        let root = graph.add(copy("/", of: directory))
        let step = graph.run(script, on: root)
        let target = endsAtStep ? step : graph.add(copy("/o", of: step))
        var definition = try graph.definition(for: target)
        if ignoresCache { definition.metadata[step.digest] = .with { $0.ignoreCache = true } }
        return definition
    }

    private static func begin(
        _ cluster: TestCluster, at node: Int = 0, _ change: Change
    ) async throws -> any BuildHandle {
        var request = BuildRequest(reference: UUID().uuidString, session: cluster.session(UUID().uuidString))
        change(&request)
        return try await cluster.nodes[node].builds.beginBuild(request)
    }

    private static func build(
        _ definition: Pb_Definition, _ cluster: TestCluster, at node: Int = 0, _ change: Change = { _ in }
    ) async throws {
        let handle = try await begin(cluster, at: node, change)
        _ = try await handle.run(exporting: BuildResult(references: .single(try await handle.load(definition))))
    }

    private static func dryRun(
        _ definition: Pb_Definition, _ cluster: TestCluster, at node: Int = 0, _ change: Change = { _ in }
    ) async throws -> DryRunReport {
        let handle = try await begin(cluster, at: node) {
            change(&$0)
            ($0.isDryRun, $0.listing) = (true, BuildListing(isListed: false))
        }
        return try await handle.finishDryRun(
            .success(BuildResult(references: .single(try await handle.load(definition)))))
    }

    /// Makes a dry run, checks that it has changed nothing, and checks its verdict against a real build.
    @discardableResult
    private static func expect(
        _ statuses: [DryRunReport.Status], _ definition: Pb_Definition, _ cluster: TestCluster, at node: Int = 0,
        sourceLocation: SourceLocation = #_sourceLocation, _ change: Change = { _ in }
    ) async throws -> DryRunReport {
        // Aliases are not compared, because the previous build may store one after it has ended.
        let records = { try Set(cluster.nodes[node].store.leastRecentlyUsed(.max).map(\.key)) }
        let (executed, keys) = (await cluster.executed(), try records())
        let report = try await dryRun(definition, cluster, at: node, change)
        #expect(report.steps.map(\.status) == [.read] + statuses, sourceLocation: sourceLocation)
        #expect(await cluster.executed() == executed, sourceLocation: sourceLocation)
        #expect(try records().isSubset(of: keys), sourceLocation: sourceLocation)
        try await build(definition, cluster, at: node, change)
        #expect(await (cluster.executed() > executed) == report.wouldRun, sourceLocation: sourceLocation)
        return report
    }

    @Test func `a dry run agrees with the build after changes of files, commands and options`() async throws {
        try await TestCluster.with(1) { cluster in
            let (plain, cached) = (try Self.definition(), [DryRunReport.Status](repeating: .cached, count: 3))
            try await Self.expect([.wouldRun, .wouldRun, .mayRun], plain, cluster)
            #expect(try await Self.expect(cached, plain, cluster).steps.last?.nodes == ["n0"])
            try await Self.expect([.cached, .wouldRun, .mayRun], try Self.definition("echo 2 > /o"), cluster)
            try await Self.expect([.cached, .wouldRun, .mayRun], try Self.definition(ignoresCache: true), cluster)
            try await Self.expect([.cached, .wouldRun, .mayRun], plain, cluster) {
                $0.attributes["peerbuild.cache-ttl"] = "1ns"
            }
            try await Self.expect(cached, plain, cluster) { $0.attributes["peerbuild.cache-ttl"] = "1h" }
            try Data("new".utf8).write(to: URL(fileURLWithPath: cluster.context + "/new"))
            try await Self.expect([.wouldRun, .wouldRun, .mayRun], plain, cluster)
        }
    }

    @Test func `a dry run stores no alias for a hit by content, but a build does`() async throws {
        try await TestCluster.with(1) { cluster in
            let (store, script) = (cluster.nodes[0].store, "true; echo 1 > /o")
            try await Self.build(try Self.definition(), cluster)
            try await Self.build(try Self.definition(script, endsAtStep: true), cluster)
            let keys = try store.allKeys()
            #expect(try await !Self.dryRun(try Self.definition(script), cluster).wouldRun)
            #expect(try store.allKeys() == keys)
            try await Self.build(try Self.definition(script), cluster)
            try await TestCluster.wait("the alias is stored") { try store.allKeys().count > keys.count }
        }
    }

    @Test func `a dry run without the cache invalidates nothing`() async throws {
        try await TestCluster.with(1) { cluster in
            try await Self.build(try Self.definition(), cluster)
            #expect(try await Self.dryRun(try Self.definition(ignoresCache: true), cluster).wouldRun)
            try await Self.expect([.cached, .cached, .cached], try Self.definition(), cluster)
        }
    }

    @Test func `a dry run finds results on other nodes, but only in the scopes that it may read`() async throws {
        let key = try ClusterKey.generate()
        let (main, pull, other) = (
            try #require(CacheScope("main")), try #require(CacheScope("main/pr")), try #require(CacheScope("other"))
        )
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let definition = try Self.definition()
            try await Self.build(definition, cluster) { $0.identity.scope = main }
            let child = try await Self.dryRun(definition, cluster, at: 1) { $0.identity.scope = pull }
            #expect(!child.wouldRun && child.steps.last?.nodes.isEmpty == false)
            let foreign = try await Self.dryRun(definition, cluster, at: 1) { $0.identity.scope = other }
            #expect(foreign.wouldRun && foreign.steps.allSatisfy { $0.nodes.isEmpty })
        }
    }

    @Test func `a dry run neither joins nor cancels a running build`() async throws {
        try await TestCluster.with(1) { cluster in
            let definition = try Self.definition("sleep 2; echo 1 > /o")
            async let real: Void = Self.build(definition, cluster)
            try await TestCluster.wait("the first step has run") { await cluster.executed() > 0 }
            let report = try await Self.dryRun(definition, cluster)
            try await real
            #expect(report.complete)
            #expect(await cluster.executed() == 3)
        }
    }

    @Test func `a frontend that needs a step or a container gets neither, and the report says so`() async throws {
        try await TestCluster.with(1) { cluster in
            for needsContainer in [false, true] {
                let handle = try await Self.begin(cluster) {
                    ($0.isDryRun, $0.listing) = (true, BuildListing(isListed: false))
                }
                let reference = try await handle.load(try Self.definition())
                await #expect(throws: DryRunRefusal.self) {
                    if needsContainer {
                        _ = try await handle.newContainer(ContainerRequest(mounts: []))
                    } else {
                        _ = try await handle.readFile(reference, path: "/o", range: nil)
                    }
                }
                // The frontend ignores the error, and returns a result that needs nothing.
                let report = try await handle.finishDryRun(.success(BuildResult(references: .none)))
                #expect(report.wouldRun && !report.complete)
            }
            #expect(await cluster.executed() == 0)
        }
    }

    @Test func `a remote cache counts only while it has the layers, and is not imported`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let cache = CacheOption(type: "registry", attributes: ["ref": registry.host + "/cache:1", "mode": "max"])
        let definition = try Self.definition()
        try await TestCluster.with(1) { cluster in
            try await Self.build(definition, cluster) { $0.cacheExports = [cache] }
        }
        try await TestCluster.with(1) { cluster in
            let report = try await Self.expect([.notNeeded, .notNeeded, .cached], definition, cluster) {
                $0.cacheImports = [cache]
            }
            #expect(report.steps.last?.remoteCache == cache.attributes["ref"])
        }
        // Layers are the only compressed files of the registry.
        for path in try FileManager.default.subpathsOfDirectory(atPath: registry.directory) {
            let file = registry.directory + "/" + path
            guard path.hasSuffix("/data"),
                FileManager.default.contents(atPath: file)?.starts(with: [0x1f, 0x8b]) == true
            else { continue }
            try FileManager.default.removeItem(atPath: file)
        }
        try await TestCluster.with(1) { cluster in
            let report = try await Self.dryRun(definition, cluster) { $0.cacheImports = [cache] }
            #expect(report.wouldRun)
        }
    }
}
