import Interfaces
import Testing

@testable import Client

@Suite struct LinkedBuildsTests {
    /// `app` and `tool` stand on `base`.
    private static var bake: LinkedBuilds {
        var builds: LinkedBuilds = LinkedBuilds()
        builds.update("base", links: .init(results: ["b"]))
        builds.update("app", links: .init(inputs: ["b"], results: ["a"]))
        builds.update("tool", links: .init(inputs: ["b"], results: ["t"]))
        builds.update("other", links: .init(results: ["o"]))
        return builds
    }

    private static func run(_ id: UInt64, in result: UInt64 = 1) -> [UsedRun] {
        [UsedRun(result: result, step: 7, id: id)]
    }

    @Test func `linked builds get their responses together, and others at once`() {
        var builds: LinkedBuilds = Self.bake
        #expect(builds.finished("base", with: Self.run(1)) == [:])
        #expect(builds.finished("other", with: Self.run(2)) == ["other": .respond])
        // A cache hit by content may name another run.
        #expect(builds.finished("app", with: Self.run(1) + Self.run(2, in: 5)) == [:])
        #expect(builds.remove("tool") == ["base": .respond, "app": .respond])
    }

    @Test func `all builds with the earlier run are repeated, also a cached one`() {
        var builds: LinkedBuilds = Self.bake
        _ = builds.finished("base", with: Self.run(1))
        _ = builds.finished("tool", with: Self.run(1, in: 5))
        #expect(builds.finished("app", with: Self.run(2)) == ["base": .runAgain, "tool": .runAgain])
        #expect(builds.finished("base", with: Self.run(2)) == [:])
        #expect(builds.finished("tool", with: Self.run(2)) == ["base": .respond, "app": .respond, "tool": .respond])
    }

    @Test func `if a repeat gets the earlier run again, the others follow it, but not for ever`() {
        var builds: LinkedBuilds = Self.bake
        _ = builds.remove("tool")
        _ = builds.finished("app", with: Self.run(2))
        #expect(builds.finished("base", with: Self.run(1)) == ["base": .runAgain])
        #expect(builds.finished("base", with: Self.run(1)) == ["app": .runAgain])
        var agreeing: LinkedBuilds = builds
        #expect(agreeing.finished("app", with: Self.run(1)) == ["base": .respond, "app": .respond])
        let verdicts: [[String: LinkedBuilds.Verdict]] = (0..<5).map {
            $0 % 2 == 0 ? builds.finished("app", with: Self.run(2)) : builds.finished("base", with: Self.run(1))
        }
        #expect(verdicts.last == ["base": .fail] && !verdicts.dropLast().contains { $0.values.contains(.fail) })
    }
}
