import Coordinator
import Foundation
import Interfaces
import LLB
import Scheduler
import Solver
import StepFixtures
import SwiftProtobuf
import Testing

@testable import Cluster
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Steps and directories that several builds need at once.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct SharedStepTests {
    enum Sharing: CaseIterable {
        /// The solver merges the vertices.
        case oneGraph
        /// Each client has its own directory, so the claim deduplicates the step.
        case oneNode
        case twoNodes
    }

    @Test(arguments: Sharing.allCases)
    func `a second client gets a running step's output and result although the first one leaves`(
        sharing: Sharing
    ) async throws {
        try await TestCluster.with(2) { cluster in
            let definition = try TestGraph.chain(
                ["echo begun; \(StepPause.command); echo ended; echo made > /o"],
                session: sharing == .oneGraph ? "first" : nil)
            let coordinators = [cluster.nodes[0], cluster.nodes[sharing == .twoNodes ? 1 : 0]]
            let sessions = ["first", "second"].map { cluster.session($0) }
            let screens = [Screen(), Screen()]
            var handles: [any BuildHandle] = []
            var references: [BuildReference] = []
            for (number, coordinator) in coordinators.enumerated() {
                var request = BuildRequest(reference: "b\(number)", session: sessions[number])
                request.findSession = { id in sessions.first { $0.id == id } }
                handles.append(try await coordinator.builds.beginBuild(request))
                references.append(try await handles[number].load(definition))
            }
            let (first, second) = (handles[0], handles[1])
            try await withThrowingTaskGroup(of: Void.self) { [references] group in
                for (screen, handle) in zip(screens, handles) {
                    group.addTask { await screen.read(handle.events()) }
                }
                group.addTask {
                    await #expect(throws: (any Error).self) {
                        try await first.run(exporting: BuildResult(references: .single(references[0])))
                    }
                }
                try await TestCluster.wait("the step runs") { screens[0].log == "begun\n" }
                group.addTask {
                    let made = try await second.readFile(references[1], path: "/o", range: nil)
                    #expect(made == Array("made\n".utf8))
                    _ = try await second.run(exporting: BuildResult(references: .single(references[1])))
                }
                try await TestCluster.wait("the second client sees it") { screens[1].log == "begun\n" }
                await first.abandon(reason: "the client has gone")
                // This is the first build's task, or that of its events.
                try await group.next()
                try await TestCluster.wait("the step pauses") { try StepPause.resume() }
                try await group.waitForAll()
            }
            #expect(screens[1].log == "begun\nended\n")
            #expect(await cluster.executed() == 1)
        }
    }

    @Test func `a build joins a running local step even if the arbiter has lost its claim`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let definition = try TestGraph.chain(["echo begun; \(StepPause.command); echo made > /o"])
            try await withThrowingTaskGroup(of: Void.self) { group in
                for number in 0..<2 {
                    let handle = try await node.builds.beginBuild(
                        BuildRequest(reference: "b\(number)", session: cluster.session("s\(number)")))
                    let reference = try await handle.load(definition)
                    let screen = Screen()
                    group.addTask { await screen.read(handle.events()) }
                    group.addTask { _ = try await handle.run(exporting: BuildResult(references: .single(reference))) }
                    try await TestCluster.wait("the build sees the step") { screen.log.hasPrefix("begun\n") }
                    // Like an arbiter that has just replaced another one.
                    for claim in UInt64(1)...8 { await node.claimServer.release(ClaimID(number: claim)) }
                }
                try await TestCluster.wait("the step pauses") { try StepPause.resume() }
                try await group.waitForAll()
            }
            #expect(await cluster.executed() == 1)
        }
    }

    private static func directory(of session: String) throws -> Pb_Definition {
        var graph = TestGraph()
        let directory = graph.directory(of: session)
        return try graph.definition(for: directory)
    }

    @Test func `a directory is only read from the client that the graph names`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            var sessions: [DirectorySession] = []
            for name in ["web", "api"] {
                let directory = cluster.root + "/" + name
                try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
                try Data("from-\(name)".utf8).write(to: URL(filePath: directory + "/f"))
                sessions.append(DirectorySession(id: name, directory: directory, sharedKey: "same"))
            }
            // The build of `api` has the graph of `web` as one of its contexts.
            for (owner, expected) in [("web", "from-web"), ("api", "from-api"), ("gone", nil)] {
                var request = BuildRequest(reference: "of-\(owner)", session: sessions[1])
                request.findSession = { [sessions] id in sessions.first { $0.id == id } }
                let handle = try await node.builds.beginBuild(request)
                let reference = try await handle.load(try Self.directory(of: owner))
                if let expected {
                    #expect(
                        try await handle.readFile(reference, path: "/f", range: nil) == Array(expected.utf8))
                } else {
                    let error = await #expect(throws: BuildError.self) { try await handle.evaluate(reference) }
                    #expect(error?.message.hasPrefix("no active session for gone: ") == true)
                }
                await handle.abandon(reason: "done")
            }
        }
    }

    @Test func `a build that references a running build's directory joins it and does not read its own`()
        async throws
    {
        try await TestCluster.with(1) { cluster in
            var handles: [any BuildHandle] = []
            for (name, unique, expected) in [("web", "u1", "web"), ("api", "u1", "web"), ("db", "u2", "db")] {
                let directory = cluster.root + "/" + name
                try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
                try Data(name.utf8).write(to: URL(filePath: directory + "/f"))
                let session = DirectorySession(id: name, directory: directory, sharedKey: name)
                let handle = try await cluster.nodes[0].builds.beginBuild(
                    BuildRequest(reference: name, session: session))
                handles.append(handle)
                var graph = TestGraph()
                let source = graph.add(
                    .with {
                        $0.source.identifier = "local://context"
                        $0.source.attrs["local.unique"] = unique
                    })
                let reference = try await handle.load(try graph.definition(for: source))
                #expect(try await handle.readFile(reference, path: "/f", range: nil) == Array(expected.utf8))
            }
            for handle in handles { await handle.abandon(reason: "done") }
        }
    }

    @Test func `a step that waits for a slot shows a status with the builds that hold the slots`() async throws {
        try await TestCluster.with(1, slots: 1) { cluster in
            let node = cluster.nodes[0]
            let screen = Screen()
            try await withThrowingTaskGroup(of: Void.self) { group in
                for number in 0..<2 {
                    let handle = try await node.builds.beginBuild(
                        BuildRequest(reference: "b\(number)", session: cluster.session("s")))
                    if number == 1 {
                        try await TestCluster.wait("the first step runs") { node.slots.current.running == 1 }
                        group.addTask { await screen.read(handle.events()) }
                    }
                    group.addTask {
                        let reference = try await handle.load(try TestGraph.chain(["sleep 1.5; echo \(number)"]))
                        _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
                    }
                }
                try await group.waitForAll()
            }
            let lines = screen.statuses.filter { $0.hasPrefix("waiting") && !$0.contains("self-test") }
            let line = try #require(lines.first)
            #expect(line.hasPrefix("waiting for one of the 1 slots of n0; slots are held by build "))
            #expect(lines == [line, line + " done"])
        }
    }
}
