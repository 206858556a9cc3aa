import Foundation
import Testing

@testable import Client

@Suite(.timeLimit(.minutes(1))) struct ClientProgramTests {
    @Test func `a program gets its input, and returns its output and exit code`() throws {
        let result = try ClientProgram(["sh", "-c", "cat; exit 3"], input: "text", timeout: .seconds(50)).finish()
        #expect(result.output == "text")
        #expect(result.status == 3)
    }

    @Test func `a daemon that a program leaves behind is neither awaited nor killed`() throws {
        let script = "tail -f /dev/null >/dev/null & printf $!; exit 3"
        let result = try ClientProgram(["sh", "-c", script], timeout: .seconds(50)).finish()
        #expect(result.status == 3)
        let daemon = try #require(Int32(result.output))
        let executable = try? FileManager.default.destinationOfSymbolicLink(atPath: "/proc/\(daemon)/exe")
        kill(daemon, SIGKILL)
        #expect(executable != nil)
    }

    @Test func `each wait for a program that hangs ends with the timeout`() throws {
        let waits: [(ClientProgram) throws -> Void] = [
            { _ = try $0.readOutput() }, { _ = try $0.wait() }, { try $0.write(Data(count: 4 << 20)) },
        ]
        for wait in waits {
            let program = try ClientProgram(["tail", "-f", "/dev/null"], timeout: .milliseconds(10))
            #expect(throws: ClientProgram.Failure.timedOut(.milliseconds(10))) { try wait(program) }
        }
    }

    @Test func `the output of a program is bounded`() {
        #expect(throws: ClientProgram.Failure.outputTooLarge) {
            try ClientProgram(["yes"], timeout: .seconds(50)).finish()
        }
    }
}
