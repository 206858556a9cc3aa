import Foundation
import Protos
import SwiftProtobuf
import Testing

@testable import Client

@Suite struct ContinuedProgressTests {
    private static func vertex(
        _ name: String, from start: Int64, isDone: Bool, cached: Bool = false
    ) -> ProgressUpdate.Vertex {
        .with {
            ($0.digest, $0.name, $0.cached, $0.started.seconds) = (name, name, cached, start)
            if isDone { $0.completed.seconds = start + 1 }
        }
    }

    @Test func `every run that the client has seen ends, and finished steps are not shown again`() {
        var (progress, shown) = (ContinuedProgress(), [ProgressUpdate.Vertex]())
        func receive(_ vertices: ProgressUpdate.Vertex...) {
            shown += progress.continued(.with { $0.vertexes = vertices }, isLeaving: false, at: .distantPast).vertexes
        }
        receive(Self.vertex("image", from: 1, isDone: true), Self.vertex("done", from: 1, isDone: true))
        receive(Self.vertex("joined", from: 2, isDone: false), Self.vertex("skipped", from: 2, isDone: false))
        for cause in ["first", "second"] { shown += progress.lost(cause, at: .distantPast)?.vertexes ?? [] }
        receive(Self.vertex("image", from: 5, isDone: false), Self.vertex("done", from: 5, isDone: true, cached: true))
        receive(Self.vertex("image", from: 5, isDone: true, cached: true), Self.vertex("joined", from: 6, isDone: true))
        shown += progress.ended(at: .distantPast).vertexes

        let runs = Dictionary(grouping: shown) { "\($0.name) \($0.started.seconds)" }
        #expect(runs.values.allSatisfy { $0.last?.hasCompleted == true })
        #expect(runs.keys.count { $0.hasPrefix("done") || $0.hasPrefix("joined") || $0.hasPrefix("[failover]") } == 3)
    }

    /// The plain output of buildx stays with a running vertex for 5 s (`antiFlicker` in BuildKit v0.33).
    @Test func `a finished source is shown as running again only while it downloads`() {
        var progress = ContinuedProgress()
        func shown(_ update: ProgressUpdate) -> [String] {
            progress.continued(update, isLeaving: false, at: .distantPast).vertexes.map(\.name).filter { $0 == "image" }
        }
        _ = shown(.with { $0.vertexes = [Self.vertex("image", from: 1, isDone: true)] })
        _ = progress.lost("cause", at: .distantPast)
        #expect(shown(.with { $0.vertexes = [Self.vertex("image", from: 5, isDone: false)] }) == [])
        #expect(shown(.with { $0.statuses = [.with { ($0.vertex, $0.current) = ("image", 1) }] }) == ["image"])
        #expect(shown(.with { $0.vertexes = [Self.vertex("image", from: 5, isDone: true)] }) == ["image"])
    }
}
