import LLB
import SwiftProtobuf
import Testing

@testable import Solver

@Suite struct CacheKeyTests {
    @Test(arguments: [
        ("**.pem", false), ("a/b**", false), ("!a", false), ("*.[[:digit:]]", false), ("**/*.pem", true),
        ("a/**", true), ("*.py[co]", true),
    ])
    func `a copy keeps its key unless stored results have misread its patterns`(pattern: String, keeps: Bool) throws {
        let action: Pb_FileAction = .with { $0.copy.excludePatterns = [pattern] }
        let operation: Pb_Op = .with { $0.file.actions = [action] }
        let stored: [UInt8] = try operation.serializedBytes()
        #expect((CacheKeyDerivation.identity(of: operation) == stored) == keeps)
    }
}
