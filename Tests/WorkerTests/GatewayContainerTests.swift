internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
internal import Testing
internal import Worker

/// Containers in which a client starts processes through the gateway API.
@Suite(.serialized) struct GatewayContainerTests {
    private static func with(
        mounts: [Pb_Mount] = [StepFixture.mount("/")], entitlements: Set<Entitlement> = [],
        _ body: (StepFixture, GatewayContainer) async throws -> Void
    ) async throws {
        try await StepFixture.with { fixture in
            let container = try await fixture.executor.openContainer(
                ContainerRequest(mounts: mounts.map { .init($0, tree: .none) }),
                trees: mounts.map { $0.dest == "/" ? fixture.base : nil },
                context: OperationContext(build: BuildIdentity(id: "build", entitlements: entitlements)))
            do { try await body(fixture, container) } catch {
                try? await container.release()
                throw error
            }
            try? await container.release()
        }
    }

    private static func start(
        _ script: String, in container: GatewayContainer, hasTerminal: Bool = false,
        _ change: (inout Pb_Meta) -> Void = { _ in }
    ) async throws -> any ContainerProcess {
        var meta = Pb_Meta()
        meta.args = ["/bin/sh", "-c", script]
        change(&meta)
        return try await container.start(
            ProcessRequest(meta: meta, descriptors: [0, 1, 2], hasTerminal: hasTerminal))
    }

    /// Returns the standard output until the process exits or has printed `text`.
    private static func output(of process: any ContainerProcess, until text: String? = nil) async -> String {
        var bytes: [UInt8] = []
        while let piece = await process.nextOutput() {
            if piece.stream == 1 { bytes += piece.bytes }
            if let text, String(decoding: bytes, as: UTF8.self).contains(text) { break }
        }
        return String(decoding: bytes, as: UTF8.self)
    }

    @Test func `a process receives its input and returns its output and exit code`() async throws {
        try await Self.with { _, container in
            let process = try await Self.start("cat; exit 3", in: container)
            let text = String(repeating: "0123456789abcdef", count: 64 << 10)
            async let written = Self.output(of: process)
            await process.write(Array(text.utf8))
            process.finishInput()
            #expect(await written == text)
            #expect(await process.end() == .exited(3))
            let error = await #expect(throws: BuildError.self) { try await container.release() }
            #expect(error?.exitCode == 3)
        }
    }

    @Test func `streams that the client did not request are not files of the node`() async throws {
        try await Self.with { _, container in
            _ = try await Self.start("cat", in: container)
            var meta = Pb_Meta()
            // The output exceeds the capacity of a pipe.
            let script = "[ -p /proc/self/fd/1 ] && [ -p /proc/self/fd/2 ] && cat && /bin/busybox seq 50000"
            meta.args = ["/bin/sh", "-c", script]
            let process = try await container.start(ProcessRequest(meta: meta, descriptors: []))
            #expect(await Self.output(of: process) == "")
            #expect(await process.end() == .exited(0))
        }
    }

    @Test func `additional processes share the container and are killed when the first exits`() async throws {
        try await Self.with { _, container in
            let first = try await Self.start("cat", in: container)
            let writer = try await Self.start("echo hello > /tmp/file; grep Seccomp: /proc/self/status", in: container)
            #expect(await Self.output(of: writer) == "Seccomp:\t2\n")
            #expect(await writer.end() == .exited(0))
            let reader = try await Self.start("cat /tmp/file", in: container)
            #expect(await Self.output(of: reader) == "hello\n")
            #expect(try await container.readFile("/tmp/file", ofMount: 0, range: 1..<3) == Array("el".utf8))

            let sleeper = try await Self.start("echo ready; sleep 100", in: container)
            _ = await Self.output(of: sleeper, until: "ready")
            first.finishInput()
            #expect(await first.end() == .exited(0))
            #expect(await sleeper.end() == .exited(137))
            await #expect(throws: OperationError.self) { _ = try await Self.start("true", in: container) }
        }
    }

    @Test(arguments: [true, false]) func `a terminal has the size that the client sets`(isFirst: Bool) async throws {
        try await Self.with { _, container in
            if !isFirst { _ = try await Self.start("cat", in: container) }
            let process = try await Self.start(
                "read line; /bin/busybox stty size; tty || /bin/busybox tty; echo $TERM", in: container,
                hasTerminal: true)
            process.resize(rows: 40, columns: 80)
            await process.write(Array("go\n".utf8))
            let text = await Self.output(of: process)
            #expect(text.contains("40 80") && text.contains("/dev/pts/") && text.contains("xterm"), "\(text)")
            #expect(await process.end() == .exited(0))
        }
    }

    @Test func `a signal reaches the process, and releasing the container kills the rest`() async throws {
        try await Self.with { _, container in
            let first = try await Self.start("echo ready; sleep 100", in: container)
            _ = await Self.output(of: first, until: "ready")
            let other = try await Self.start(
                "trap 'exit 11' INT; echo ready; while :; do sleep 0.01; done", in: container)
            _ = await Self.output(of: other, until: "ready")
            other.signal(SIGINT)
            #expect(await other.end() == .exited(11))
            await #expect(throws: CancellationError.self) { try await container.release() }
            #expect(await first.end() == .released)
        }
    }

    @Test func `a process without its program or its entitlement fails to start`() async throws {
        try await Self.with { _, container in
            await #expect(throws: OperationError.entitlementMissing("security.insecure")) {
                var meta = Pb_Meta()
                meta.args = ["/bin/true"]
                _ = try await container.start(ProcessRequest(meta: meta, security: .insecure))
            }
            let process = try await Self.start("", in: container) { $0.args = ["/bin/nope"] }
            guard case .notStarted(let reason) = await process.end() else {
                Issue.record("a program that does not exist has run")
                return
            }
            #expect(reason.contains("/bin/nope"))
        }
    }

    @Test func `mounts can be read before a process starts, and missing paths and mounts are errors`() async throws {
        let mounts = [StepFixture.mount("/"), StepFixture.mount("/tmp/memory", .tmpfs)]
        try await Self.with(mounts: mounts) { _, container in
            #expect(try await container.stat("/bin/sh", ofMount: 0).mode & S_IFMT == S_IFREG)
            #expect(try await container.readDirectory("/", ofMount: 0, pattern: "b*").map(\.path) == ["bin"])
            await #expect(throws: BuildError.self) {
                _ = try await container.readFile("/../../nope", ofMount: 0, range: nil)
            }
            await #expect(throws: BuildError.self) { _ = try await container.stat("/", ofMount: 1) }
            await #expect(throws: BuildError.self) { _ = try await container.stat("/", ofMount: 2) }
            let process = try await Self.start(
                "/bin/busybox touch -d @10000000000 /late; "
                    + "ln -s /etc/hosts /link 2>/dev/null || /bin/busybox ln -s /proc/1/root /link", in: container)
            _ = await process.end()
            #expect(try await container.stat("/link", ofMount: 0).path == "link")
            // Nanoseconds since 1970 fill 64 bits in 2262; some file systems end in 2038.
            #expect(try await container.stat("/late", ofMount: 0).modified >= Int64(Int32.max) * 1_000_000_000)
        }
    }
}
