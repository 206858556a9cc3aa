import Synchronization
import Testing

@testable import Worker

@Suite struct StepLogTests {
    private final class Output: Sendable {
        let text = Mutex("")
        var value: String { text.withLock { $0 } }
    }

    /// Returns the log for chunks that are written at the given seconds.
    private func shown(_ pieces: [(second: Int, text: String)], _ environment: [String: String]) -> String {
        let output = Output()
        var second = 0
        var log = StepLog(limits: StepLogLimits(environment: environment), elapsed: { .seconds(second) }) { _, bytes in
            output.text.withLock { $0 += String(decoding: bytes, as: UTF8.self) }
        }
        for piece in pieces {
            second = piece.second
            log.write(1, Array(piece.text.utf8)[...])
        }
        log.finish()
        return output.value
    }

    @Test func `a clipped log names the limit and ends with the tail`() {
        let small = ["BUILDKIT_STEP_LOG_MAX_SIZE": "4", "BUILDKIT_STEP_LOG_MAX_SPEED": "-1"]
        #expect(shown([(0, "a\nb\n")], small) == "a\nb\n")
        #expect(shown([(0, "a\nb\nc\n"), (1, "d\n")], small) == "a\nb\n[output clipped, log limit 4B reached]\nc\nd\n")
        let slow = ["BUILDKIT_STEP_LOG_MAX_SPEED": "1024"]
        let line = String(repeating: "x", count: 1_023) + "\n"
        let clipped = "[output clipped, log limit 1KiB/s reached]\n"
        #expect(shown([(0, line), (0, line), (5, "later\n")], slow) == line + clipped + "later\n")
        #expect(shown([(0, line), (0, "end\n")], slow) == line + clipped + "end\n")
    }

    @Test func `the tail after a long gap starts at a line boundary`() {
        let limits = ["BUILDKIT_STEP_LOG_MAX_SIZE": "0"]
        let lines = (0..<200_000).map { (0, "line \($0)\n") }
        let text = shown(lines, limits)
        #expect(text.hasPrefix("[output clipped, log limit 0B reached]\nline "))
        #expect(text.hasSuffix("line 199998\nline 199999\n"))
        #expect(text.utf8.count <= StepLog.tailBytesMax + 100)
    }

    @Test func `nothing is clipped without limits`() {
        let none = ["BUILDKIT_STEP_LOG_MAX_SIZE": "-1", "BUILDKIT_STEP_LOG_MAX_SPEED": "-1"]
        let piece = String(repeating: "y\n", count: 2 << 20)
        #expect(shown([(0, piece)], none) == piece)
    }
}
