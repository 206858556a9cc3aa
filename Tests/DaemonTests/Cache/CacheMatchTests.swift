import OCI
import Solver
import Testing

@testable import Coordinator
@testable import RemoteCache

/// Remote cache records that are built from a graph and matched against it.
@Suite struct CacheMatchTests {
    private func digest(_ number: UInt8) -> Digest { Digest.of([number]) }

    /// image → run → copy of a part of run, which also has a content-based key.
    private func draft() -> CacheConfigBuilder {
        var draft = CacheConfigBuilder()
        let image = draft.add(digest(1))
        let run = draft.add(
            digest(2), inputs: [[.init(link: image)]], result: .init(blobs: [digest(11), digest(12)], created: 7))
        let content = draft.add(digest(3))
        _ = draft.add(
            digest(4), inputs: [[.init(selector: "part", link: run), .init(link: content)]],
            result: .init(blobs: [digest(13)], created: 8))
        return draft
    }

    @Test func `a record is found by the key of its input or by its content`() throws {
        let matches = CacheMatches(draft().config)
        let image = matches.roots(digest(1))
        let run = matches.records(digest(2), inputs: [[.init(records: image)]])
        #expect(run.count == 1)
        let byKey = matches.records(digest(4), inputs: [[.init(selector: "part", records: run)]])
        #expect(byKey.count == 1)
        #expect(matches.records(digest(4), inputs: [[.init(records: matches.roots(digest(3)))]]) == byKey)
    }

    @Test func `a different selector, input or operation does not match`() {
        let matches = CacheMatches(draft().config)
        let run = matches.records(digest(2), inputs: [[.init(records: matches.roots(digest(1)))]])
        #expect(matches.records(digest(4), inputs: [[.init(selector: "other", records: run)]]).isEmpty)
        #expect(matches.records(digest(2), inputs: [[.init(records: run)]]).isEmpty)
        #expect(matches.records(digest(2), inputs: []).isEmpty)
        #expect(matches.roots(digest(2)).isEmpty)
    }

    @Test func `a matched record reports the content-based keys of its inputs`() throws {
        let matches = CacheMatches(draft().config)
        let run = matches.records(digest(2), inputs: [[.init(records: matches.roots(digest(1)))]])
        let copy = matches.records(digest(4), inputs: [[.init(selector: "part", records: run)]])
        let read = BuildKitKey.Input(selector: digest(5), content: [])
        #expect(matches.contents(of: Array(copy), inputs: [read]) == [0: [digest(3)]])
        #expect(matches.contents(of: Array(copy), inputs: [BuildKitKey.Input()]).isEmpty)
        #expect(matches.contents(of: Array(run), inputs: [BuildKitKey.Input()]).isEmpty)
    }

    @Test func `the order of records does not affect matching`() throws {
        var other = CacheConfigBuilder()
        let content = other.add(digest(3))
        let image = other.add(digest(1))
        let run = other.add(
            digest(2), inputs: [[.init(link: image)]], result: .init(blobs: [digest(11), digest(12)], created: 7))
        for _ in 0..<2 {
            _ = other.add(
                digest(4), inputs: [[.init(link: content), .init(selector: "part", link: run)]],
                result: .init(blobs: [digest(13)], created: 8))
        }
        #expect(other.config == draft().config)
        try other.config.check()
    }

    @Test func `a result references its top layer`() throws {
        let config = draft().config
        let run = try #require(config.records.first { $0.digest == digest(2) })
        let chain = config.chain(to: try #require(run.results.first).layer)
        #expect(chain.map { config.layers[$0].blob } == [digest(11), digest(12)])
        #expect(config.layers.count == 3)
    }
}
