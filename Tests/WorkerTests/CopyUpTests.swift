internal import ClusterModel
internal import LLB
internal import Testing
internal import Worker

/// Steps whose results would depend on how the layers are mounted.
@Suite(.serialized) struct CopyUpTests {
    /// Opens the file in the background, and waits until the copy has changed its time or has ended.
    private static let duringCopy = """
        (: >> f; : > /tmp/opened) &
        until [ -e /tmp/opened ] || [ $(stat -c %Y f) != 7 ]; do :; done
        """

    @Test(
        .timeLimit(.minutes(2)),
        arguments: [
            ("\(duringCopy); touch -c -d @9 f; wait", "9"),
            ("\(duringCopy); cp -p f g; wait; mv g f", "7"),
            ("\(duringCopy); kill -9 $!; wait", "7"),
            ("(ulimit -f 1; trap '' XFSZ; true >> f); [ $(stat -c %Y f) = 7 ]", "7"),
        ])
    func `a file has the time that it would have on copies of the layers`(script: String, time: String) async throws {
        try await StepFixture.with { fixture in
            var chain = fixture.base
            for step in ["yes | head -c 100000000 > f; touch -d @7 f", "chmod 600 f; \(script)"] {
                let run = try await fixture.run(step, inputs: [chain]) { $0.mounts[0].input = 1 }
                chain = try #require(run.results[0])
            }
            let run = try await fixture.run("stat -c %Y f", inputs: [chain]) { $0.mounts[0].input = 1 }
            #expect(run.output == time + "\n")
        }
    }

    /// After `EXDEV`, the `mv` of BusyBox 1.35 copies a directory, and gives its symbolic links the current time.
    @Test(.timeLimit(.minutes(2)), arguments: ["mv d e", "mv d x; mkdir e; mv x/link e; rmdir x"])
    func `a directory of an earlier layer is copied, not renamed`(move: String) async throws {
        try await StepFixture.with { fixture in
            var chain = fixture.base
            for step in ["mkdir d; ln -s x d/link; touch -h -d @7 d/link; [ $(stat -c %Y d/link) = 7 ]", move] {
                let run = try await fixture.run("echo once; " + step, inputs: [chain]) { $0.mounts[0].input = 1 }
                #expect(run.output == "once\n")
                chain = try #require(run.results[0])
            }
            let run = try await fixture.run("stat -c %Y e/link", inputs: [chain]) { $0.mounts[0].input = 1 }
            #expect(try #require(Int(run.output.dropLast())) > 7)
        }
    }
}
