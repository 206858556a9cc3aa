import Admission
import Authorization
import CacheMap
import ClusterModel
import Foundation
import GRPCCore
import GRPCTransport
import Interfaces
import LLB
import Logging
import OCI
import Protos
import SwiftProtobuf
import Synchronization
import Testing

@testable import ControlAPI

/// What clients with the certificates of different scopes can see and change of each other.
@Suite(.timeLimit(.minutes(1)))
struct ClientScopeTests {
    private typealias Builds = Peerbuild_V1_Builds.Client<HTTP2ClientTransport>
    private typealias Images = Peerbuild_V1_Images.Client<HTTP2ClientTransport>
    private typealias Content = Containerd_Services_Content_V1_Content.Client<HTTP2ClientTransport>

    /// Runs a build; without a definition, it waits for the gateway's `Return`.
    private static func solve(
        _ client: Harness, _ reference: String, scope: String? = nil, session: String = "", hasDefinition: Bool = true
    ) async throws {
        _ = try await client.control.solve(
            .with {
                ($0.ref, $0.session) = (reference, session)
                if hasDefinition { $0.definition.def = [Data([1])] }
                $0.frontendAttrs["build-arg:PEERBUILD_SCOPE"] = scope
            })
    }

    private static func records(_ client: Harness) async throws -> [Moby_Buildkit_V1_BuildHistoryRecord] {
        try await client.control.listenBuildHistory(.with { $0.earlyExit = true }) { response in
            try await response.messages.reduce(into: []) { $0.append($1.record) }
        }
    }

    private static func failure(_ call: () async throws -> Void) async -> RPCError? {
        do { try await call() } catch { return error as? RPCError }
        return nil
    }

    @Test func `a guest's idle connections leave its team and others room`() async throws {
        try await Self.run { clients in
            /// Opens connections until one is refused, and returns their number.
            func hold(_ count: Int) async -> Int {
                var reached = count
                try? await clients.connectIn("shop/main/guests/guest-1") { guest in
                    _ = try await guest.control.info(.init())
                    reached = count < 500 ? await hold(count + 1) : count + 1
                }
                guard reached == count else { return reached }
                for scope in ["shop/main", "shop/main/pr-8"] {
                    let error = await Self.failure {
                        try await clients.connectIn(scope) { _ = try await $0.control.info(.init()) }
                    }
                    #expect(error == nil)
                }
                return count
            }
            #expect((10...392).contains(await hold(0)))
        }
    }

    @Test func `calls and messages beyond a scope's share fail, and only there`() async throws {
        try await Self.run { clients in
            let (shares, scope) = (clients.main.backend.shares, try #require(CacheScope("shop/main/pr-7")))
            let memory = shares.share(of: .requestBytes, for: scope).charge()
            let large = Moby_Buildkit_V1_ListWorkersRequest.with {
                $0.filter = ["id==" + String(repeating: "a", count: 1 << 20)]
            }
            for shift in (0..<30).reversed() { try? memory.add(1 << shift) }
            #expect(
                await Self.failure { _ = try await clients.pullRequest.control.info(.init()) }?.code
                    == .resourceExhausted)
            _ = try await clients.main.control.info(.init())
            try memory.add(-(512 << 10))
            _ = try await clients.pullRequest.control.info(.init())
            #expect(
                await Self.failure { _ = try await clients.pullRequest.control.listWorkers(large) }?.code
                    == .resourceExhausted)
            memory.end()

            // An open stream is charged as a query.
            let queries = shares.share(of: .queries, for: scope).charge()
            while (try? queries.add(1)) != nil {}
            try queries.add(-1)
            try await Self.solve(clients.pullRequest, "recorded")
            try await clients.pullRequest.control.listenBuildHistory(.init()) { [queries] response in
                _ = try await response.messages.first { _ in true }
                #expect(throws: ShareExceeded.self) { try queries.add(1) }
            }
        }
    }

    @Test func `a name means the image of exactly one scope, and other scopes are hidden`() async throws {
        try await Self.run { clients in
            let (ofMain, ofChild) = (Digest.of([1]), Digest.of([2]))
            clients.images.save("1", ofMain, in: try #require(CacheScope("shop/main")))
            for tag in ["1", "2"] { clients.images.save(tag, ofChild, in: try #require(CacheScope("shop/main/pr-7"))) }
            let (main, child) = (Images(wrapping: clients.main.client), Images(wrapping: clients.pullRequest.client))
            let other = Images(wrapping: clients.other.client)
            #expect(try await main.list(.init()).images.count == 3)
            #expect(try await main.list(.with { $0.repository = "web" }).images.isEmpty)
            #expect(try await child.list(.init()).images.count == 2)
            #expect(try await other.list(.init()).images.isEmpty)
            #expect(
                await Self.failure { _ = try await other.list(.with { $0.scope = "shop" }) }?.code == .permissionDenied)

            for name in ["app:1", "registry.example/app:1", "app@\(ofMain)", String(ofMain.hex.prefix(12))] {
                let found = try await main.inspect(.with { $0.name = name })
                #expect(found.image.digest == "\(ofMain)" && found.error.contains("no holder"))
                let hidden = await Self.failure { _ = try await other.remove(.with { $0.names = [name] }) }
                #expect(hidden?.code == .notFound && hidden?.message.contains("shop") == false)
            }
            let partial = await Self.failure { _ = try await main.remove(.with { $0.names = ["app:1", "app:2"] }) }
            #expect(partial?.message.contains("--scope shop/main/pr-7") == true)
            #expect(
                await Self.failure { _ = try await main.inspect(.with { $0.name = "A" }) }?.code == .invalidArgument)

            func push(to destination: String) async throws -> [String] {
                try await main.push(.with { ($0.name, $0.destination) = ("app:1", destination) }) {
                    try await $0.messages.reduce(into: [String]()) { $0.append($1.pushed) }
                }
            }
            #expect(try await push(to: "r.example/app") == ["r.example/app:latest@\(ofMain)"])
            #expect(await Self.failure { _ = try await push(to: "r.example/app@\(ofChild)") }?.code == .invalidArgument)
            #expect(clients.images.pushes.withLock { $0.map(\.clientScope.path) } == ["shop/main"])

            let removal = Peerbuild_V1_RemoveImagesRequest.with {
                ($0.scope, $0.names) = ("shop/main/pr-7", ["app@\(ofChild)", "app:1"])
            }
            #expect(try await main.remove(removal).images.map(\.tag) == ["2", "1"])
            #expect(try await main.list(.init()).images.map(\.digest) == ["\(ofMain)"])
        }
    }

    @Test func `a client sees and changes the records of its own scope and its descendants only`() async throws {
        try await Self.run { clients in
            try await Self.solve(clients.main, "of-main")
            try await Self.solve(clients.pullRequest, "of-pr")
            #expect(try await Self.records(clients.main).map(\.ref) == ["of-main", "of-pr"])
            #expect(try await Self.records(clients.admin).map(\.ref) == ["of-main", "of-pr"])
            #expect(try await Self.records(clients.pullRequest).map(\.ref) == ["of-pr"])
            #expect(try await Self.records(clients.other).isEmpty)
            #expect(clients.audit.denials.isEmpty)
            let record = try #require(try await Self.records(clients.main).first)
            #expect(["identity", "scope"].map { record.exporterResponse["peerbuild." + $0] } == ["main", "shop/main"])

            let log = Containerd_Services_Content_V1_InfoRequest.with { $0.digest = record.logs.digest }
            _ = try await Content(wrapping: clients.main.client).info(log)
            let child = clients.pullRequest
            let failures = [
                await Self.failure { _ = try await Content(wrapping: child.client).info(log) },
                await Self.failure { _ = try await Builds(wrapping: child.client).why(.with { $0.ref = "of-main" }) },
                await Self.failure {
                    _ = try await child.control.updateBuildHistory(.with { ($0.ref, $0.delete) = ("of-main", true) })
                },
                await Self.failure {
                    _ = try await child.control.updateBuildHistory(.with { ($0.ref, $0.pinned) = ("of-main", true) })
                },
            ]
            #expect(failures.allSatisfy { $0?.code == .notFound })
            #expect(clients.audit.denials.count == failures.count)
            let replayed = await Self.failure {
                try await child.control.status(.with { $0.ref = "of-main" }) { for try await _ in $0.messages {} }
            }
            #expect(replayed?.code == .notFound)
            _ = try await child.control.updateBuildHistory(.with { ($0.ref, $0.delete) = ("of-pr", true) })
            #expect(try await Self.records(clients.admin) == [record])

            let server = clients.main.server
            let anonymous = server.records(server.viewer(ofPath: "/live/builds", certificate: nil, from: "test"))
            #expect(await anonymous.newest(50).isEmpty)
            #expect(await anonymous.timeline(of: "of-main") == nil)
            #expect(await server.records(.unrestricted).timeline(of: "of-main") != nil)
        }
    }

    @Test func `du lists only the cache of the client's scope`() async throws {
        try await Self.run { clients in
            for (client, path) in [(clients.main, "shop/main"), (clients.other, "bank")] {
                let request: UsageRequest = .list(filters: [], scope: try #require(CacheScope(path)))
                #expect(try await client.control.diskUsage(.init()).record.map(\.id) == ["\(request)"])
            }
        }
    }

    @Test func `a build can neither widen its scope nor take the reference of another scope`() async throws {
        try await Self.run { clients in
            try await Self.solve(clients.main, "b", scope: "shop/main/nightly")
            let widened = await Self.failure { try await Self.solve(clients.pullRequest, "w", scope: "shop/main") }
            #expect(widened?.message.contains("outside the client's scope") == true)
            #expect(await Self.failure { try await Self.solve(clients.other, "b") }?.message.contains("in use") == true)
            let method = "moby.buildkit.v1.Control/Solve"
            #expect(clients.audit.denials == ["pr shop/main/pr-7 " + method, "other bank " + method])
            let scopes = try await Self.records(clients.admin).map { $0.exporterResponse["peerbuild.scope"] }
            #expect(scopes == ["shop/main/nightly"] && clients.main.backend.builds.count == 1)
        }
    }

    @Test func `a client cannot hide a build, whatever its request says`() async throws {
        try await Self.run { clients in
            let (guest, admin) = (clients.pullRequest, clients.admin)
            func solve(_ reference: String, _ change: (inout Moby_Buildkit_V1_SolveRequest) -> Void) async throws {
                var request = Moby_Buildkit_V1_SolveRequest.with { ($0.ref, $0.internal) = (reference, true) }
                change(&request)
                _ = try await guest.control.solve(request)
            }
            func cancelOnceListed(_ reference: String) async throws {
                try #require(await eventually { !admin.history.entries(of: [reference]).isEmpty })
                _ = try await Builds(wrapping: admin.client).cancel(.with { $0.ref = reference })
            }
            async let idle = Self.failure { try await solve("idle") { _ in } }

            try await solve("probe") { $0.definition = .init() }
            try await solve("image") { ($0.definition, $0.exporterDeprecated) = (.init(), "image") }
            try await solve("session") { ($0.definition, $0.enableSessionExporter) = (.init(), true) }
            try await solve("cache") { ($0.definition, $0.cache.exports) = (.init(), [.init()]) }
            for reference in ["line\nbreak", "blank ", "unseen\u{200B}", String(repeating: "a", count: 300)] {
                let refusal = await Self.failure { try await solve(reference) { $0.definition = .init() } }
                #expect(refusal?.code == .invalidArgument)
            }
            let long = await Self.failure {
                try await solve("long") { $0.session = String(repeating: "a", count: 300) }
            }
            #expect(long?.code == .invalidArgument)

            let name = String(repeating: "a", count: HistoryEntry.documentBytesMax)
            async let large = Self.failure {
                try await solve("large") { $0.exporters = [.with { $0.attrs["name"] = name }] }
            }
            try #require(await eventually { !admin.history.entries(of: ["large"]).isEmpty })
            let leaving = Peerbuild_V1_HandOverRequest.with { ($0.ref, $0.leaves) = ("large", true) }
            let left = await Self.failure { _ = try await Builds(wrapping: guest.client).handOver(leaving) }
            #expect(left?.code == .failedPrecondition)
            _ = try await guest.control.updateBuildHistory(.with { ($0.ref, $0.delete) = ("large", true) })
            try await cancelOnceListed("large")
            try await cancelOnceListed("idle")
            #expect(await [large?.code, idle?.code] == [.cancelled, .cancelled])

            let listed = ["cache", "idle", "image", "large", "session"]
            #expect(try await Self.records(admin).map(\.ref).sorted() == listed)
            #expect(
                clients.audit.changes.filter { $0.contains("building") }.sorted() == listed.map { "pr building " + $0 })
            #expect(clients.audit.changes.contains("pr allowed delete:large"))
            #expect(clients.audit.changes.contains("admin cancelling idle"))
        }
    }

    @Test func `a build is cancelled although the record of its reference is that of another build`() async throws {
        try await Self.run { clients in
            let (guest, admin) = (clients.pullRequest, clients.admin)
            async let running = Self.failure { try await Self.solve(guest, "twice", hasDefinition: false) }
            try #require(await eventually { !admin.history.entries(of: ["twice"]).isEmpty })
            var other = try #require(admin.history.entries(of: ["twice"]).first)
            (other.created, other.completed) = (other.created + 1, other.created + 2)
            admin.history.finish(other)
            _ = try await Builds(wrapping: admin.client).cancel(.with { $0.ref = "twice" })
            #expect(await running?.code == .cancelled)
        }
    }

    @Test func `the options of every gateway call are checked`() async throws {
        try await Self.run { clients in
            let (guest, header) = (clients.pullRequest, Harness.metadata("b"))
            let long = await Self.failure {
                let exporters = Array(repeating: Moby_Buildkit_V1_Exporter(), count: OptionRules.entriesMax + 1)
                _ = try await guest.control.solve(.with { ($0.ref, $0.exporters) = ("a", exporters) })
            }
            #expect(long?.message.contains("entries in the field Exporters") == true)
            async let build: Void = Self.solve(guest, "b", hasDefinition: false)
            var container = Moby_Buildkit_V1_Frontend_NewContainerRequest.with { $0.containerID = "c" }
            _ = try await guest.bridge.newContainer(container, metadata: header)
            (container.containerID, container.network) = ("d", .host)
            let denial = await Self.failure { _ = try await guest.bridge.newContainer(container, metadata: header) }
            #expect(denial?.message.contains("entitlement network.host") == true)
            let start = Moby_Buildkit_V1_Frontend_ExecMessage.with {
                ($0.processID, $0.init_p.containerID) = ("p", "c")
                $0.init_p.meta.ulimit = [.with { ($0.name, $0.soft, $0.hard) = ("rtprio", 1, 1) }]
            }
            let output = try await guest.bridge.execProcess(metadata: header) { writer in
                try await writer.write(start)
            } onResponse: { response in
                try await response.messages.reduce("") { $0 + $1.exit.error.message }
            }
            #expect(output.contains("entitlement resources.host"))
            _ = try await guest.bridge.return(.init(), metadata: header)
            try await build
            #expect(clients.audit.denials.count == 2)
        }
    }

    @Test func `revoking an identity ends its builds and closes its connections, also new ones`() async throws {
        try await Self.run { clients in
            let (admin, bank) = (clients.admin, clients.other)
            func expectClosed(_ client: Harness) async {
                let isClosed = await eventually {
                    await Self.failure { _ = try await client.control.info(.init()) }?.code != .permissionDenied
                }
                #expect(isClosed)
            }
            async let other: Void = Self.solve(bank, "other", hasDefinition: false)
            try await clients.connect(3_600) { building in
                async let build = Self.failure { try await Self.solve(building, "b", hasDefinition: false) }
                try #require(await eventually { !admin.history.entries(of: ["b"]).isEmpty })
                _ = try await Peerbuild_V1_Cluster.Client(wrapping: admin.client).revokeIdentity(
                    .with { $0.name = "brief" })
                #expect(await build?.message.contains("is revoked") == true)
                try await clients.connect(3_600) { await expectClosed($0) }
                await expectClosed(building)
            }
            _ = try await bank.bridge.return(.init(), metadata: Harness.metadata("other"))
            try await other
        }
    }

    @Test func `cache revoke removes saved images that no build record mentions`() async throws {
        try await Self.run { clients in
            for (number, client) in ["main", "other"].enumerated() {
                var (identity, origins) = (BuildIdentity(id: "deleted"), Lineage())
                identity.client = client
                origins.markOrigin(identity, at: 1, after: 0)
                clients.images.save(client, Digest.of([UInt8(number)]), in: .root, origins: origins.encoded)
            }
            let response = try await Builds(wrapping: clients.admin.client).revoke(.with { $0.identity = "main" })
            let name = "app:main@\(Digest.of([0]))"
            #expect(response.savedImages.map(\.reference) == [name])
            #expect(clients.images.images(below: .root).map(\.tag) == ["other"])
            #expect(clients.audit.changes.contains("admin removing /:" + name))
        }
    }

    @Test func `a build outlives its certificate, and everything else is denied after the expiry`() async throws {
        try await Self.run { clients in
            try await clients.connect(5) { building in
                async let build: Void = Self.solve(building, "b", hasDefinition: false)
                try #require(await eventually { !building.history.entries(of: ["b"]).isEmpty })
                try await clients.connect(3) { idle in
                    _ = try await Self.records(idle)
                    try #require(await eventually { await Self.failure { _ = try await Self.records(idle) } != nil })
                    #expect(clients.audit.denials == ["brief brief moby.buildkit.v1.Control/ListenBuildHistory"])
                }
                // The reference is in use, so this never starts a build.
                let hasExpired = await eventually {
                    await Self.failure { try await Self.solve(building, "b") }?.message.contains("expired") == true
                }
                #expect(hasExpired)
                let removal = await Self.failure { _ = try await Images(wrapping: building.client).remove(.init()) }
                #expect(removal?.code == .permissionDenied)
                _ = try await building.bridge.return(.init(), metadata: Harness.metadata("b"))
                try await build
                #expect(try await Self.records(building).map(\.hasError) == [false])
            }
            try? await clients.connect(-10) { expired in
                var options = CallOptions.defaults
                options.timeout = .seconds(5)
                #expect(await Self.failure { _ = try await expired.control.info(.init(), options: options) } != nil)
            }
            let audit = clients.audit
            #expect(await eventually { audit.denials.contains("anonymous / TLS") })
        }
    }

    @Test func `another client cannot follow, control or cancel a running build, or use its session`() async throws {
        try await Self.run { clients in
            let (main, child, admin, other) = (clients.main, clients.pullRequest, clients.admin, clients.other)
            let audit = clients.audit
            try await main.withSession(id: "s", sharedKey: "of-main", methods: [], services: []) {
                async let build: Void = Self.solve(main, "b", session: "s", hasDefinition: false)
                try #require(await eventually { !main.history.entries(of: ["b"]).isEmpty })
                let header = Harness.metadata("b")
                async let returned = Self.failure { _ = try await child.bridge.return(.init(), metadata: header) }
                async let pinged = Self.failure { _ = try await admin.bridge.ping(.init(), metadata: header) }
                async let followed = Self.failure {
                    try await child.control.status(.with { $0.ref = "b" }) { for try await _ in $0.messages {} }
                }
                let builds = Builds(wrapping: child.client)
                async let attached = Self.failure {
                    try await builds.attach(.with { $0.ref = "b" }) { for try await _ in $0.messages {} }
                }
                async let cancelled = Self.failure { _ = try await builds.cancel(.with { $0.ref = "b" }) }
                async let left = Self.failure {
                    _ = try await builds.handOver(.with { ($0.ref, $0.leaves) = ("b", true) })
                }
                async let borrowed: Void = Self.solve(other, "o", session: "s")
                let failures = await [returned, pinged, followed, attached, cancelled, left]
                try await borrowed
                #expect(failures.allSatisfy { $0?.code == .notFound })
                #expect(audit.denials.count == failures.count + 1)
                #expect(audit.denials.contains("other bank moby.buildkit.v1.Control/Solve"))
                #expect(failures[4]?.message.hasSuffix("No build is running") == true)

                try await child.withSession(id: "s", sharedKey: "of-pr", methods: [], services: []) {
                    try await Self.solve(child, "c", session: "s")
                }
                #expect(main.backend.builds.map { $0.request.session?.sharedKey } == ["of-main", "", "of-pr"])
                _ = try await main.bridge.return(.init(), metadata: header)
                try await build
            }
        }
    }
}
