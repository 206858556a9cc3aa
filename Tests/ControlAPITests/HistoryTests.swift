import Foundation
import GRPCCore
import GRPCTransport
import GoFormats
import Interfaces
import LLB
import OCI
import Protos
import SwiftProtobuf
import Testing

@testable import ControlAPI

/// Build records as `buildx history` and `buildctl` request them.
@Suite(.timeLimit(.minutes(1)))
struct HistoryTests {
    typealias Record = Moby_Buildkit_V1_BuildHistoryRecord
    typealias Event = Moby_Buildkit_V1_BuildHistoryEvent
    private static let vertex = Digest.of([1])

    private static func step(completed: Int64?, error: String = "") -> BuildEvent {
        var vertex = VertexProgress(digest: Self.vertex, inputs: [], name: "RUN x")
        vertex.started = 1_500_000_000
        vertex.completed = completed
        vertex.error = error
        return .vertex(vertex)
    }

    private static func solve(_ harness: Harness, _ reference: String, isInternal: Bool = false) async throws {
        _ = try await harness.control.solve(
            .with {
                $0.ref = reference
                $0.internal = isInternal
                $0.definition.def = [.init([1])]
                $0.frontendAttrs = ["context": "https://me:word@example.com/a.git#main", "target": "t"]
                if !isInternal { $0.exporters = [.with { $0.type = "image" }] }
            })
    }

    private static func events(
        _ harness: Harness, _ change: (inout Moby_Buildkit_V1_BuildHistoryRequest) -> Void = { _ in }
    ) async throws -> [Event] {
        var request = Moby_Buildkit_V1_BuildHistoryRequest()
        request.earlyExit = true
        change(&request)
        return try await harness.control.listenBuildHistory(request) { response in
            var events: [Event] = []
            for try await event in response.messages { events.append(event) }
            return events
        }
    }

    private static func content(_ harness: Harness, _ digest: String) async throws -> [UInt8] {
        let client = Containerd_Services_Content_V1_Content.Client(wrapping: harness.client)
        return try await client.read(.with { $0.digest = digest }) { response in
            var bytes: [UInt8] = []
            for try await piece in response.messages { bytes += piece.data }
            return bytes
        }
    }

    @Test func `a build leaves a record with its log, image and trace, and its status can be replayed`() async throws {
        let image = Data(
            #"{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"\#(Digest.of([7]))","size":9}"#.utf8)
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                build.emit(Self.step(completed: nil))
                build.emit(.log(VertexLog(vertex: Self.vertex, timestamp: 2, stream: 1, bytes: Array("hi\n".utf8))))
                build.emit(Self.step(completed: 2_000_000_000))
                return ["containerimage.descriptor": image.base64EncodedString()]
            }))
        try await Harness.run(backend) { harness in
            try await Self.solve(harness, "b1")
            try await Self.solve(harness, "probe", isInternal: true)
            let events = try await Self.events(harness)
            #expect(events.map(\.type) == [.complete])
            let record = try #require(events.first?.record)
            #expect(record.ref == "b1" && record.hasCompletedAt && !record.hasError)
            #expect(record.frontendAttrs == ["context": "https://xxxxx@example.com/a.git#main", "target": "t"])
            #expect(record.exporters.map(\.type) == ["image"])
            #expect([record.numTotalSteps, record.numCompletedSteps, record.numCachedSteps] == [1, 1, 0])
            #expect(record.result.results[0]?.digest == "\(Digest.of([7]))")
            #expect(record.result.resultDeprecated == record.result.results[0])
            #expect(record.logs.mediaType == "application/vnd.buildkit.status.v0")
            let log = try await Self.content(harness, record.logs.digest)
            #expect(Int64(log.count) == record.logs.size)
            var reader = StatusLog.Reader()
            // Chunk boundaries must not matter.
            let messages = try log.flatMap { try reader.messages(in: [$0]) }
            #expect(messages.flatMap(\.logs).map(\.msg) == [Data("hi\n".utf8)])
            let trace = try await Self.content(harness, record.trace.digest).split(separator: UInt8(ascii: "\n"))
            #expect(trace.count == 2)
        }
    }

    @Test func `a failed build's record has the error, and its details in a blob`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                build.emit(Self.step(completed: 2_000_000_000, error: "no"))
                throw BuildError("\"/x\" not found", vertex: Self.vertex)
            }))
        try await Harness.run(backend) { harness in
            await #expect(throws: RPCError.self) { try await Self.solve(harness, "b1") }
            let record = try #require(try await Self.events(harness) { $0.ref = "b1" }.first?.record)
            #expect(record.error.message == "\"/x\" not found" && record.error.details.isEmpty)
            let bytes = try await Self.content(harness, record.externalError.digest)
            let status = try Google_Rpc_Status(serializedBytes: bytes)
            #expect(status.message == record.error.message && status.code == record.error.code)
            #expect(status.details.map(\.typeURL) == [ErrorStatus.vertexType])
        }
    }

    @Test func `history listeners are notified of builds, pins and deletions`() async throws {
        try await Harness.run { harness in
            try await Self.solve(harness, "old")
            try await harness.control.listenBuildHistory(.init()) { response in
                var recordActivity: [String] = []
                for try await event in response.messages {
                    recordActivity.append("\(event.record.ref) \(event.type) \(event.record.pinned)")
                    switch recordActivity.count {
                    case 1:
                        _ = try await harness.control.updateBuildHistory(
                            .with {
                                $0.ref = "old"
                                $0.pinned = true
                            })
                    case 2:
                        _ = try await harness.control.updateBuildHistory(
                            .with {
                                $0.ref = "old"
                                $0.delete = true
                            })
                    default:
                        #expect(recordActivity == ["old complete false", "old complete true", "old deleted false"])
                        return
                    }
                }
            }
            #expect(try await Self.events(harness).isEmpty)
            let error = await #expect(throws: RPCError.self) {
                try await harness.control.updateBuildHistory(
                    .with {
                        $0.ref = "nobody"
                        $0.delete = true
                    })
            }
            #expect(error?.code == .notFound)
        }
    }

    @Test func `unreferenced content is not found, and all content is read-only`() async throws {
        try await Harness.run { harness in
            let client = Containerd_Services_Content_V1_Content.Client(wrapping: harness.client)
            let missing = await #expect(throws: RPCError.self) {
                try await client.info(.with { $0.digest = "\(Digest.of([9]))" })
            }
            #expect(missing?.code == .notFound)
            let refused = await #expect(throws: RPCError.self) {
                try await client.delete(.with { $0.digest = "\(Digest.of([9]))" })
            }
            #expect(refused?.message.contains("read-only content store") == true)
        }
    }

    // MARK: Values

    @Test func `a build whose record could not be read is reported again, a limited number of times`() {
        var listener = HistoryListener(isActiveOnly: false)
        var build = HistoryEntry(reference: "b", created: 1)
        #expect(listener.first([build], newestFirst: false) == [build])
        #expect(listener.next([build]).isEmpty)
        listener.missed(["b"])
        #expect(listener.next([build]) == [build])
        #expect(listener.next([build]).isEmpty)
        listener.missed(["b"])
        build.isDeleted = true
        #expect(listener.next([build]) == [build], "its client may have heard of its beginning")
        build.isDeleted = false
        _ = listener.first([build], newestFirst: false)
        var requested = 0
        repeat {
            listener.missed(["b"])
            requested += 1
        } while !listener.next([build]).isEmpty
        #expect(requested == HistoryListener.missesMax, "a record that nobody has is not asked for again and again")
    }

    private static func record(
        _ reference: String, started: Int64, completed: Int64?, _ attributes: [String: String]
    )
        -> Record
    {
        .with {
            $0.ref = reference
            $0.frontendAttrs = attributes
            $0.createdAt.seconds = started
            if let completed { $0.completedAt.seconds = completed }
        }
    }

    @Test(arguments: [
        (["ref==a"], ["a"]), (["ref~=^[ab]"], ["a", "b"]), (["status==running"], ["b"]),
        (["repository==https://example.com/x.git"], ["b"]), (["repository!=here"], ["b"]),
        (["startedAt>=30m"], ["b"]), (["startedAt<30m"], ["a"]), (["duration>1m30s"], ["a"]),
        (["completedAt>1970-01-01T00:00:01Z"], ["a"]), (["startedAt<30m", "status==running"], ["a", "b"]),
        (["startedAt<30m,status==running"], []), ([#""ref==a""#], ["a"]), ([], ["a", "b"]),
    ])
    func `history filters select records by reference, status, repository and time`(
        expressions: [String], expected: [String]
    ) throws {
        let records = [
            Self.record("a", started: 100, completed: 200, ["vcs:source": "here"]),
            Self.record("b", started: 7_000, completed: nil, ["context": "https://example.com/x.git#main:dir"]),
        ]
        let filter = try HistoryFilter(expressions, now: 7_200 * 1_000_000_000)
        #expect(records.filter(filter.matches).map(\.ref) == expected)
    }

    @Test(arguments: ["color==red", "duration>soon", "startedAt<yesterday", "duration==1s", "ref=a"])
    func `an invalid filter is rejected`(expression: String) {
        #expect(throws: FilterError.self) { try HistoryFilter([expression], now: 0) }
    }

    @Test(arguments: ["https://host/r.git", "https://u:marker@host/r.git"])
    func `a recorded error has neither the failed operation nor a URL's credentials`(url: String) throws {
        let operation = Data(url.utf8).base64EncodedString()
        let details = [
            ErrorStatus.solveType: #"{"op":{"exec":{"meta":{"env":["TOKEN=marker"]}}}}"#,
            ErrorStatus.sourceType: #"{"info":{"filename":"Dockerfile","definition":{"def":["\#(operation)"]}}}"#,
        ]
        var returned = ReturnedError(status: .with { $0.message = "cannot read " + url })
        for (type, json) in details {
            returned.status.details.append(.with { ($0.typeURL, $0.value) = (type, Data(json.utf8)) })
        }
        let status = RecordedError.status(of: returned)
        let text = status.message + status.details.map { String(decoding: $0.value, as: UTF8.self) }.joined()
        #expect(!text.contains("marker") && text.contains("Dockerfile") && text.contains("host/r.git"))
        #expect(text.contains("definition") == !url.contains("marker"))
    }

    @Test func `an image digest is not mistaken for a host with credentials`() {
        let image = "oci-layout://layouts@\(Digest.of([1]))"
        #expect(SecretRedaction.redactingSecrets(["context:base": image]) == ["context:base": image])
        #expect(SecretRedaction.redactingSecrets(["a:HTTP_PROXY": "u:p@proxy"]) == ["a:HTTP_PROXY": "xxxxx@proxy"])
    }

    @Test func `tokens, URL credentials and cache secrets are redacted from build records`() {
        let kept = SecretRedaction.redactingSecrets([
            "build-arg:NPM_TOKEN": "abc", "build-arg:VERSION": "1", "context": "https://token@host/a.git",
            "build-arg:HTTP_PROXY": "http://u:p@proxy:1/ and http://v:q@other", "source": "ssh://git@host/a.git",
            "cache-imports": #"[{"Type":"s3","Attrs":{"bucket":"b","secret_access_key":"k"}}]"#,
        ])
        #expect(
            kept == [
                "build-arg:NPM_TOKEN": "xxxxx", "build-arg:VERSION": "1", "context": "https://xxxxx@host/a.git",
                "build-arg:HTTP_PROXY": "http://xxxxx@proxy:1/ and http://xxxxx@other",
                "source": "ssh://git@host/a.git",
                "cache-imports": #"[{"Attrs":{"bucket":"b","secret_access_key":"xxxxx"},"Type":"s3"}]"#,
            ])
    }

    @Test func `an oversized record drops its longest options`() throws {
        let long = String(repeating: "x", count: HistoryEntry.documentBytesMax)
        let record = Self.record("a", started: 1, completed: 2, ["long": long, "short": "y"])
        let kept = try Record(serializedBytes: HistoryRecord.document(record))
        #expect(kept.frontendAttrs == ["short": "y"])
    }
}
