internal import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
internal import LLB
internal import OCI
internal import Processes
internal import Snapshots
internal import Testing
internal import Transfer

@testable import Worker

/// The node's handling of the paths, files and numbers that a build chooses.
@Suite(.serialized) struct UntrustedPathTests {
    @Test(.timeLimit(.minutes(1))) func `a descriptor that outlives a step cannot change its layer`() async throws {
        try await StepFixture.with { fixture in
            let mounts = StepMounts(snapshots: fixture.snapshots, inputs: [fixture.base], bundle: fixture.root)
            defer { mounts.release() }
            let root = try mounts.mountRoot(made(StepFixture.mount("/")) { ($0.input, $0.output) = (0, 0) })
            var file: FileDescriptor? = try root.open("/file", O_WRONLY | O_CREAT, mode: 0o644)
            #expect(try MountTable.makeReadOnly(root.path) == false)
            _ = file.take()
            #expect(try mounts.commit().count == 1)
            let error = #expect(throws: SystemError.self) { try root.open("/marker", O_WRONLY | O_CREAT, mode: 0o644) }
            #expect(error?.code == EROFS)
        }
    }

    @Test(.timeLimit(.minutes(1))) func `a read-only mount may hide the hosts file`() async throws {
        try await StepFixture.with { fixture in
            let mount = made(StepFixture.mount("/etc", .bind, input: 1)) { $0.readonly = true }
            let run = try await fixture.run("ls /etc", inputs: [try fixture.files(["file": "x"])]) {
                $0.mounts.append(mount)
            }
            #expect(run.output == "file\n")
        }
    }

    @Test(.timeLimit(.minutes(1)))
    func `a missing working directory in a read-only mount is left to the runtime`() async throws {
        try await StepFixture.with { fixture in
            let mount = made(StepFixture.mount("/m", .bind, input: 0)) { $0.readonly = true }
            let error = await #expect(throws: OperationError.self) {
                _ = try await fixture.run("true") { ($0.mounts, $0.meta.cwd) = ($0.mounts + [mount], "/m/marker") }
            }
            guard case .notStarted? = error else { throw error ?? OperationError.invalid("no error") }
        }
    }

    @Test func `a mount's destination is read as the kernel reads it`() {
        let hidden = StepFixture.step("true") { $0.mounts.append(StepFixture.mount("/dev/../\u{301}")) }
        #expect(StepMounts.components(hidden.withAbsoluteMounts.mounts[1].dest) == ["\u{301}"])
        let truncated = StepFixture.step("true") { $0.mounts.append(StepFixture.mount("/dev/a\0b")) }
        #expect(throws: OperationError.self) { try truncated.check(entitlements: []) }
    }

    @Test func `an untrusted step gets no real-time priority`() throws {
        func meta(_ name: String) -> Pb_Meta {
            made(Pb_Meta()) { $0.ulimit = [made(Pb_Ulimit()) { ($0.name, $0.hard) = (name, 1) }] }
        }
        try meta("nofile").checkUntrustedLimits()
        #expect(throws: OperationError.self) { try meta("rtprio").checkUntrustedLimits() }
    }

    @Test(.timeLimit(.minutes(1))) func `copies of entries without content count against the disk limit`() async throws
    {
        try await StepFixture.with { fixture in
            let work = try fixture.snapshots.prepare(over: .scratch, chargedTo: nil)
            defer { fixture.snapshots.discard(work) }
            let tree = try RootedTree(work.path)
            try tree.makeDirectories("/d/e", mode: 0o755, owner: nil)
            for number in 0..<20 { #expect(symlink(".", "\(work.path)/d/e/\(number)") == 0) }
            let source = try fixture.snapshots.tree(
                of: LayerChain([fixture.snapshots.importDirectory(work.path + "/d")]))
            try tree.makeDirectories("/copy", mode: 0o755, owner: nil)
            let quota = WriteQuota(StepDiskLimit(bytes: 10 * DiskUsageMeter.entryBytes))
            #expect(throws: SystemError.self) {
                var copier = TreeCopier(.init(), from: fixture.snapshots, to: tree, quota: quota)
                try copier.copy(source.root, to: tree.resolve("/copy"), overwritesMetadata: true)
            }
            #expect(quota.exceededLimit != nil)
        }
    }

    @Test(.timeLimit(.minutes(1))) func `an insecure step may leave a file open`() async throws {
        try await StepFixture.with { fixture in
            let mounts = StepMounts(
                snapshots: fixture.snapshots, inputs: [fixture.base], bundle: fixture.root, isInsecure: true)
            defer { mounts.release() }
            let root = try mounts.mountRoot(made(StepFixture.mount("/")) { ($0.input, $0.output) = (0, 0) })
            let file = try root.open("/file", O_WRONLY | O_CREAT, mode: 0o644)
            #expect(try mounts.commit().count == 1)
            withExtendedLifetime(file) {}
        }
    }

    @Test(.timeLimit(.minutes(1))) func `the export of a layer can be stopped`() async throws {
        try await StepFixture.with { fixture in
            let (archives, layer) = (LayerArchives(of: fixture.snapshots), fixture.base.layers[0].id)
            #expect(throws: CancellationError.self) {
                try archives.exportTar(layer, to: { _ in }, isStopped: { true })
            }
        }
    }

    @Test(.timeLimit(.minutes(1))) func `unpacking is cancellable, and limits the memory of xz`() async throws {
        try await StepFixture.with { fixture in
            let (tree, quota) = (try RootedTree(fixture.root), WriteQuota(nil))
            let script = "tar -cf a -C /etc passwd && xz -0 <a >small && xz --lzma2=preset=0,dict=128MiB <a >large"
            try #require(try ChildProcess(["/bin/sh", "-c", script], directory: fixture.root).wait() == 0)
            func unpack(_ name: String, isUntrusted: Bool) throws -> Bool {
                var unpacker = ArchiveUnpacker(tree: tree, owner: nil, quota: quota, isUntrusted: isUntrusted)
                return try unpacker.unpack(tree.open(name, O_RDONLY), named: name, into: "/to")
            }
            #expect(try unpack("small", isUntrusted: true))
            #expect(try unpack("large", isUntrusted: false))
            let error = #expect(throws: OperationError.self) { try unpack("large", isUntrusted: true) }
            #expect(error?.description.contains("needs more memory") == true)
            quota.cancel()
            #expect(throws: CancellationError.self) { try unpack("small", isUntrusted: true) }
        }
    }

    @Test func `the network of a scope's step with a cache mount is not reused`() throws {
        var request = ContainerExecutor.Request(
            op: StepFixture.step("true"), root: StepFixture.mount("/"), mounts: [StepFixture.mount("/c", .cache)],
            inputs: [], context: OperationContext(build: BuildIdentity(id: "build", entitlements: [])))
        #expect(request.leavesNetworkReusable)
        let scope = try #require(CacheScope("team"))
        request.context.build?.scope = scope
        #expect(!request.leavesNetworkReusable)
        request.mounts = []
        #expect(request.leavesNetworkReusable)
    }
}
