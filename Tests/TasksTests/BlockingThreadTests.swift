internal import Glibc
internal import Synchronization
internal import Tasks
internal import Testing

@Suite struct BlockingThreadTests {
    private struct Failure: Error {}

    private struct Scope: DiskAccount {
        let isUntrusted: Bool
        let scopePath = "shop"
        var untrustedTenant: String? { isUntrusted ? "shop/*" : nil }
        var limit: DiskShareError? { nil }

        func charge(_: Int64) {}
        func release(_: Int64) {}
        func stored(_: String, bytes: Int64) {}
        func used(_: String) {}
        func refresh() {}
    }

    private static var nice: Int32 { getpriority(.init(PRIO_PROCESS.rawValue), 0) }

    @Test(arguments: [true, false])
    func `only the computations of untrusted scopes have a low priority`(isUntrusted: Bool) async throws {
        try await DiskWrite.charging(Scope(isUntrusted: isUntrusted)) {
            let expected: Int32 = isUntrusted ? 10 : 0
            #expect(isUntrusted || DiskWrite.hasTrustedWork(within: .zero))
            let calls = Mutex([[Int32]](repeating: [], count: 100))
            BlockingThread.forEach(100) { index in calls.withLock { $0[index].append(Self.nice) } }
            #expect(calls.withLock { Set($0) } == [[expected]])
            let pooled = try await BlockingThread.runPooled { Self.nice }
            #expect(pooled == expected)
            #expect(BlockingThread.compute { Self.nice }.wait() == expected)
            // Such a thread may start a program that all scopes use.
            #expect(BlockingThread.begin { Self.nice }.wait() == 0)
        }
    }

    @Test func `blocking work returns its value or throws its error to the calling task`() async throws {
        #expect(try await BlockingThread.run { 1 } == 1)
        #expect(try await BlockingThread.runPooled { 2 } == 2)
        await #expect(throws: Failure.self) { try await BlockingThread.run { () throws -> Void in throw Failure() } }
        await #expect(throws: Failure.self) {
            try await BlockingThread.runPooled { () throws -> Void in throw Failure() }
        }
    }
}
