import Foundation
import GRPCCore
import Interfaces
import LLB
import Protos
import SwiftProtobuf
import Testing

@testable import ControlAPI

@Suite(.timeLimit(.minutes(1)))
struct GatewayContainerTests {
    private typealias Message = Moby_Buildkit_V1_Frontend_ExecMessage

    private static func message(_ id: String, _ input: Message.OneOf_Input) -> Message {
        .with {
            $0.processID = id
            $0.input = input
        }
    }

    private static func start(_ arguments: [String]) -> Message.OneOf_Input {
        .init_p(
            .with {
                $0.containerID = "c1"
                $0.meta.args = arguments
                $0.fds = [0, 1]
            })
    }

    /// Summarizes the server's messages for a process, ignoring chunk boundaries.
    private static func words(_ messages: [Message], of id: String) -> [String] {
        messages.filter { $0.processID == id }.map { message in
            switch message.input {
            case .started: "started"
            case .file(let file): file.eof ? "end of \(file.fd)" : String(decoding: file.data, as: UTF8.self)
            case .exit(let exit): "exit \(exit.code) \(exit.error.message)"
            case .done: "done"
            default: "?"
            }
        }
    }

    @Test func `one ExecProcess call carries the input, output, signals and exits of several processes`() async throws {
        try await Harness.run { harness in
            let header = Harness.metadata("b1")
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            _ = try await harness.bridge.newContainer(
                .with {
                    $0.containerID = "c1"
                    $0.mounts = [
                        .with { $0.dest = "/" },
                        .with {
                            $0.dest = "/x"; $0.resultID = "failure-1"
                        },
                    ]
                }, metadata: header)
            let messages = try await harness.bridge.execProcess(metadata: header) { writer in
                try await writer.write(Self.message("p1", Self.start(["cat"])))
                try await writer.write(Self.message("p2", Self.start([])))
                try await writer.write(Self.message("p3", Self.start(["cat"])))
                try await writer.write(Self.message("p1", .file(.with { $0.data = Data("hello".utf8) })))
                try await writer.write(Self.message("p3", .signal(.with { $0.name = "TERM" })))
                try await writer.write(Self.message("p1", .file(.with { $0.eof = true })))
            } onResponse: { response in
                var messages: [Message] = []
                for try await message in response.messages { messages.append(message) }
                return messages
            }
            #expect(Self.words(messages, of: "p1") == ["started", "hello", "exit 0 ", "end of 1", "done"])
            #expect(
                Self.words(messages, of: "p2") == ["started", "exit 255 a process needs at least one argument", "done"])
            #expect(
                Self.words(messages, of: "p3") == ["started", "exit 143 exit code: 143", "end of 1", "done"])
            let file = try await harness.bridge.readFileContainer(
                .with {
                    $0.ref = "c1"; $0.filePath = "/f"; $0.mountIndex = 1
                }, metadata: header)
            #expect(String(decoding: file.data, as: UTF8.self) == "1 /f")
            _ = try await harness.bridge.releaseContainer(.with { $0.containerID = "c1" }, metadata: header)
            await #expect(throws: RPCError.self) {
                try await harness.bridge.releaseContainer(.with { $0.containerID = "c1" }, metadata: header)
            }
            _ = try await harness.bridge.return(.with { $0.result = .with { $0.ref = .init() } }, metadata: header)
            _ = try await solved
            #expect(harness.backend.builds[0].calls.prefix(2) == ["mount /", "mount /x of failure failure-1"])
        }
    }

    @Test func `a process's Started message precedes other processes' events that occur while it starts`() async throws
    {
        try await Harness.run { harness in
            let header = Harness.metadata("b1")
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            _ = try await harness.bridge.newContainer(
                .with {
                    $0.containerID = "c1"
                    $0.mounts = [.with { $0.dest = "/" }]
                }, metadata: header)
            let speakers = try await harness.bridge.execProcess(metadata: header) { writer in
                try await writer.write(Self.message("p1", Self.start(["cat"])))
                try await writer.write(Self.message("p2", Self.start(["killall"])))
                try await writer.write(Self.message("p2", .file(.with { $0.eof = true })))
            } onResponse: { response in
                try await response.messages.reduce(into: [String]()) { $0.append($1.processID) }
            }
            #expect(speakers.prefix(2) == ["p1", "p2"] && speakers.count == 8)
            _ = try await harness.bridge.return(.with { $0.result = .with { $0.ref = .init() } }, metadata: header)
            _ = try await solved
        }
    }

    @Test func `signals use Linux's numbers`() {
        let known = ["HUP": 1, "KILL": 9, "TERM": 15, "CHLD": 17, "WINCH": 28, "SYS": 31]
        for (name, number) in known { #expect(SignalName.number(name) == Int32(number)) }
        #expect(SignalName.number("SIGTERM") == nil)
    }
}
