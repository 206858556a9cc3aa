import GRPCCore
import Protos
import SwiftProtobuf
import Testing

@testable import Client

@Suite struct SentContextsTests {
    private let contexts: SentContexts = SentContexts()

    /// Whether a node gets a directory with these files and sizes.
    private func sends(_ files: KeyValuePairs<String, Int64>, as name: String = "context") -> Bool {
        let check: (Fsutil_Types_Packet) throws -> Void = contexts.check(of: ["dir-name": .string(name)], in: "shared")
        let list: [Fsutil_Types_Packet] = files.map { path, size in
            .with {
                $0.stat.path = path
                $0.stat.size = size
            }
        }
        return (try? (list + [Fsutil_Types_Packet()]).forEach(check)) != nil
    }

    @Test func `a context may change between attempts until one of them writes`() {
        #expect(sends(["main.c": 1]))
        contexts.beginAttempt()
        #expect(sends(["main.c": 2]))
        contexts.noteWrite(in: "target")
        #expect(sends(["main.c": 2, "bin/app": 5]))
        for _ in 0..<2 {
            contexts.beginAttempt()
            #expect(!sends(["main.c": 2, "bin/app": 5]))
            #expect(!sends(["main.c": 1]))
            #expect(sends(["main.c": 2]))
            #expect(sends(["Dockerfile": 9], as: "dockerfile"))
        }
    }

    @Test func `the output of a build that has ended is an ordinary file`() {
        #expect(sends(["main.c": 1]))
        contexts.noteWrite(in: "target")
        contexts.forget("target")
        contexts.beginAttempt()
        #expect(sends(["main.c": 1, "bin/app": 5]))
    }
}
