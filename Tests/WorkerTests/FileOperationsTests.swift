internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
internal import Snapshots
internal import Testing
internal import Worker

@Suite(.serialized) struct FileOperationsTests {
    /// A store without containers.
    struct Files {
        let root: String
        let snapshots: SnapshotStore

        init() throws {
            root = NSTemporaryDirectory() + "peerbuild-files-\(UUID().uuidString)"
            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
            snapshots = try SnapshotStore(root: root)
        }

        func close() { try? FileManager.default.removeItem(atPath: root) }

        /// Returns a one-layer snapshot that a script creates in an empty directory.
        func tree(_ script: String) throws -> LayerChain {
            let work = try snapshots.prepare(over: .scratch, chargedTo: nil)
            let process = Process()
            process.executableURL = URL(filePath: "/bin/sh")
            process.arguments = ["-ec", "umask 022; \(script)"]
            process.currentDirectoryURL = URL(filePath: work.path)
            try process.run()
            process.waitUntilExit()
            #expect(process.terminationStatus == 0, "\(script)")
            return LayerChain(try snapshots.commit(work).map { [$0] } ?? [])
        }

        /// Returns the output of a script that runs in a snapshot.
        func look(_ chain: LayerChain?, _ script: String) throws -> String {
            let view = try snapshots.view(of: chain ?? .scratch, chargedTo: nil)
            defer { view.release() }
            let process = Process()
            let pipe = Pipe()
            process.executableURL = URL(filePath: "/bin/sh")
            process.arguments = ["-c", script]
            process.currentDirectoryURL = URL(filePath: view.path)
            process.standardOutput = pipe
            try process.run()
            let output = pipe.fileHandleForReading.readDataToEndOfFile()
            process.waitUntilExit()
            return String(decoding: output, as: UTF8.self)
        }

        func run(_ actions: [Pb_FileAction], _ inputs: [LayerChain]) async throws -> LayerChain? {
            var op = Pb_FileOp()
            op.actions = actions
            return try await FileOperations(snapshots: snapshots).execute(
                op, inputs: inputs, context: OperationContext()
            ).last ?? nil
        }
    }

    static func copy(
        _ source: String, _ target: String, _ change: (inout Pb_FileActionCopy) -> Void = { _ in }
    ) -> Pb_FileAction {
        made(Pb_FileAction()) {
            $0.input = 0
            $0.secondaryInput = 1
            $0.copy = made(Pb_FileActionCopy()) {
                $0.src = source
                $0.dest = target
                $0.mode = -1
                $0.timestamp = -1
                $0.followSymlink = true
                $0.dirCopyContents = true
                $0.createDestPath = true
                $0.allowWildcard = true
                $0.allowEmptyWildcard = true
                change(&$0)
            }
        }
    }

    private static let source = """
        mkdir -p d/sub; echo 1 > f; echo 2 > d/a; echo 3 > d/sub/b; ln d/a d/hard; ln -s /d/a link; ln -s sub d/rel
        ln -s /etc escape; chown 7:8 d/sub/b; chmod 4750 d/sub/b; mkfifo d/pipe; touch -d @1000000000 d/a f
        truncate -s 1M d/sparse
        """

    @Test(arguments: ["/d/\u{301}a", "/d/\u{301}*", "/?/\u{301}a"])
    func `a name that starts with a combining mark is copied`(source: String) async throws {
        let files = try Files()
        defer { files.close() }
        let tree = try files.tree(#"mkdir d; echo 1 > "d/$(printf '\314\201')a""#)
        let result = try await files.run([Self.copy(source, "/x/")], [.scratch, tree])
        #expect(try files.look(result, "find . -type f") == "./x/\u{301}a\n")
    }

    @Test(arguments: [
        // source, destination, expected path
        ("/f", "/x", "x"), ("/f", "/x/", "x/f"), ("/f", "/there", "there/f"), ("/f", "/new/deep/y", "new/deep/y"),
        ("/d", "/x", "x/a"), ("/d", "/there", "there/a"), ("/d/", "/x/", "x/sub/b"), ("/link", "/x", "x"),
        ("/?", "/x/", "x/f"), ("/d/s*", "/x/", "x/b"), ("/f", "/to-there", "there/f"), ("/d/rel", "/x", "x/b"),
    ])
    func `copy destinations follow the rules of Dockerfile COPY`(
        source: String, target: String, path: String
    ) async throws {
        let files = try Files()
        defer { files.close() }
        let base = try files.tree("mkdir there; ln -s there to-there")
        let result = try await files.run([Self.copy(source, target)], [base, try files.tree(Self.source)])
        #expect(try files.look(result, "test -f \(path) && echo yes") == "yes\n")
    }

    @Test func `a copy preserves metadata, links, holes and FIFOs unless the op overrides them`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(Self.source)
        let kept = try await files.run([Self.copy("/d", "/d")], [.scratch, input])
        #expect(
            try files.look(
                kept,
                "stat -c '%a %u:%g' d/sub/b; stat -c '%Y' d/a; stat -c %h d/a; test -p d/pipe && echo fifo; test $(stat -c %b - < d/sparse) -lt 100 && echo sparse; readlink d/rel"
            )
                == "4750 7:8\n1000000000\n2\nfifo\nsparse\nsub\n")
        let changed = try await files.run(
            [
                Self.copy("/d", "/d") {
                    $0.mode = 0o640
                    $0.timestamp = 5_000_000_000
                    $0.owner = made(Pb_ChownOpt()) {
                        $0.user.byID = 42; $0.group.byID = 43
                    }
                }
            ], [.scratch, input])
        #expect(try files.look(changed, "stat -c '%a %u:%g %Y' d/sub/b d/sub") == "640 42:43 5\n640 42:43 5\n")
        // New parent directories get the current time unless the op specifies one, which makes the result reproducible.
        let fixed = Self.copy("/d", "/new/d") { $0.timestamp = 1_000_000_000 }
        #expect(try await files.run([fixed], [.scratch, input]) == files.run([fixed], [.scratch, input]))
    }

    @Test func `copying and unpacking preserve setuid bits and file capabilities`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            """
            mkdir d; echo x > d/p; setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 d/p
            chmod 6755 d/p; setfattr -n user.a -v b d/p; touch -d @1000000000 d/p; ln d/p d/$(printf 'q\\377')
            cp -a d/p p; tar --xattrs --xattrs-include='*' -cf a.tar p
            """)
        let owner = made(Pb_ChownOpt()) { $0.user.byID = 5 }
        let seen = "01000002002000000000000000000000|6755|1000000000|b"
        for (source, target, path) in [
            ("/p", "/x", "x"), ("/d", "/x", "x/p"), ("/d", "/x", "x/q*"), ("/a.tar", "/x/", "x/p"),
        ] {
            for isOwned in [false, true] {
                let result = try await files.run(
                    [
                        Self.copy(source, target) {
                            $0.attemptUnpackDockerCompatibility = source == "/a.tar"
                            if isOwned { $0.owner = owner }
                        }
                    ], [.scratch, input])
                let look = try files.look(
                    result,
                    """
                    printf '%s|' "$(getfattr -e hex -n security.capability \(path) | sed -n 's/.*=0x\\(.\\{32\\}\\).*/\\1/p')"
                    stat -c '%a|%Y|' \(path) | tr -d '\\n'; getfattr --only-values -n user.a \(path)
                    """)
                #expect(look == seen, "\(source) to \(target), owner given: \(isOwned)")
            }
        }
    }

    @Test func `include and exclude patterns select the copied files`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree("mkdir -p a/b c; touch a/1.go a/2.txt a/b/3.go c/4.txt")
        let included = try await files.run(
            [Self.copy("/", "/") { $0.includePatterns = ["**/*.go"] }], [.scratch, input])
        #expect(try files.look(included, "find . | sort") == ".\n./a\n./a/1.go\n./a/b\n./a/b/3.go\n")
        let excluded = try await files.run(
            [Self.copy("/", "/") { $0.excludePatterns = ["a/b", "**/*.txt"] }], [.scratch, input])
        #expect(try files.look(excluded, "find . | sort") == ".\n./a\n./a/1.go\n./c\n")
    }

    /// BuildKit 0.32 gives such a directory the source's mode, without `--chmod`, and only if it copies something into it
    /// (`createParentDirs` in fsutil's copy package).
    @Test func `patterns leave the owner of an existing directory that they do not select`() async throws {
        let files = try Files()
        defer { files.close() }
        let base = try files.tree("mkdir -m 700 parent idle; chown 5:6 parent idle; ln -s idle link; echo kept > file")
        let input = try files.tree(
            """
            mkdir -m 751 parent idle link file new; mkdir parent/deep idle/deep
            touch parent/deep/a.go idle/deep/b.txt link/c.txt file/d.txt new/e.go
            """)
        let copy = Self.copy("/", "/") { ($0.includePatterns, $0.mode) = (["**/*.go"], 0o775) }
        let result = try await files.run([copy], [base, input])
        #expect(try files.look(result, "stat -c '%a %u:%g' parent idle new") == "751 5:6\n700 5:6\n775 0:0\n")
        #expect(
            try files.look(result, "readlink link; cat file; ls idle parent/deep/*")
                == "idle\nkept\nparent/deep/a.go\n\nidle:\n")
    }

    @Test func `a missing source fails with its path`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(Self.source)
        let error = await #expect(throws: OperationError.self) {
            _ = try await files.run([Self.copy("/nofile", "/")], [.scratch, input])
        }
        #expect(error?.description == "lstat /nofile: no such file or directory")
        await #expect(throws: OperationError.notFound(path: "/z*")) {
            _ = try await files.run([Self.copy("/z*", "/") { $0.allowEmptyWildcard = false }], [.scratch, input])
        }
    }

    /// BuildKit 0.32 copies each match by itself (`docopy` in solver/llbsolver/file/backend.go).
    @Test func `the matches of a wildcard share no hard links, so one may replace a file of another`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            """
            mkdir a b; echo first > a/replaced; echo the second > b/replaced; ln a/replaced b/survivor
            echo both > a/same; ln a/same b/same; echo pair > b/x; ln b/x b/y
            """)
        let result = try await files.run([Self.copy("/*", "/")], [.scratch, input])
        #expect(try files.look(result, "cat replaced survivor same") == "the second\nfirst\nboth\n")
        #expect(try files.look(result, "stat -c %h replaced survivor same x y") == "1\n1\n1\n2\n2\n")
    }

    /// As with buildkitd 0.32.
    @Test func `a copy separates the names of a symbolic link or FIFO, and sets no mode through a link`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree("mkdir d; cd d; touch a; chmod 600 a; ln -s a s; ln -P s t; mkfifo p; ln p q")
        let result = try await files.run([Self.copy("/", "/")], [.scratch, input])
        #expect(try files.look(result, "cd d; stat -c %h p q s t; readlink t; stat -c %a a") == "1\n1\n1\n1\na\n600\n")
    }

    @Test func `symbolic links cannot escape the source or the destination`() async throws {
        let files = try Files()
        defer { files.close() }
        let name = "peerbuild-escape-\(UUID().uuidString)"
        let base = try files.tree("ln -s /tmp out; ln -s ../../../../tmp up")
        let input = try files.tree("echo x > f; ln -s /etc/passwd stolen; ln -s ../../../../../etc up")
        let result = try await files.run([Self.copy("/f", "/out/\(name)")], [base, input])
        #expect(!FileManager.default.fileExists(atPath: "/tmp/\(name)"))
        #expect(try files.look(result, "cat tmp/\(name)") == "x\n")
        _ = try await files.run([Self.copy("/f", "/up/\(name)")], [base, input])
        #expect(!FileManager.default.fileExists(atPath: "/tmp/\(name)"))
        for path in ["/stolen", "/up/passwd"] {
            await #expect(throws: OperationError.self) {
                _ = try await files.run([Self.copy(path, "/x")], [.scratch, input])
            }
        }
    }

    @Test func `an unknown user or group name falls back to root`() async throws {
        let files = try Files()
        defer { files.close() }
        let base = try files.tree(
            "mkdir etc; echo 'app:x:5:6::/:' > etc/passwd; echo 'staff:x:7:' > etc/group; echo y > f")
        func named(_ name: String) -> Pb_UserOpt {
            made(Pb_UserOpt()) { $0.byName = made(Pb_NamedUserOpt()) { $0.name = name } }
        }
        for (user, group, owner) in [
            ("none", "none", "0:0"), ("app", "none", "5:6"), ("none", "staff", "0:7"), ("app", "staff", "5:7"),
        ] {
            let result = try await files.run(
                [
                    Self.copy("/f", "/g") {
                        $0.owner.user = named(user); $0.owner.group = named(group)
                    }
                ], [base, base])
            #expect(try files.look(result, "stat -c %u:%g g") == owner + "\n", "\(user):\(group)")
        }
    }

    @Test func `an archive cannot escape its destination, and a device is not read as passwd`() async throws {
        let files = try Files()
        defer { files.close() }
        let base = try files.tree("mkdir etc; echo old > etc/x; mkdir to; ln -s /etc to/way")
        let input = try files.tree(
            """
            ln -s /etc evil; ln -s ../../etc up; tar -cf a.tar evil up; rm evil up; mkdir evil up way; echo new > evil/x
            echo new > up/x; echo new > way/x; tar -rf a.tar evil/x up/x way/x
            """)
        let result = try await files.run(
            [Self.copy("/a.tar", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [base, input])
        #expect(try files.look(result, "cat etc/x to/etc/x") == "old\nnew\n")
        let accounts = try files.tree("mkdir etc; mknod etc/passwd c 1 5")
        let error = await #expect(throws: OperationError.self) {
            try await files.run(
                [
                    Self.copy("/a.tar", "/b") {
                        $0.owner.user.byName = made(Pb_NamedUserOpt()) {
                            $0.name = "app"; $0.input = 0
                        }
                    }
                ],
                [accounts, input])
        }
        #expect(error?.description == "open /etc/passwd: permission denied")
    }

    @Test func `chained actions produce a single layer`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree("mkdir etc; echo 'app:x:5:6::/:' > etc/passwd; echo y > f")
        let result = try await files.run(
            [
                made(Pb_FileAction()) {
                    $0.input = -1
                    $0.output = -1
                    $0.mkdir = made(Pb_FileActionMkDir()) {
                        $0.path = "/d/e"; $0.makeParents = true; $0.mode = 0o750; $0.timestamp = -1
                    }
                },
                made(Pb_FileAction()) {
                    $0.input = 1
                    $0.output = -1
                    $0.mkfile = made(Pb_FileActionMkFile()) {
                        $0.path = "/d/f"
                        $0.mode = 0o604
                        $0.data = Data("text".utf8)
                        $0.timestamp = 3_000_000_000
                        $0.owner.user.byName = made(Pb_NamedUserOpt()) {
                            $0.name = "app"; $0.input = 0
                        }
                    }
                },
                made(Pb_FileAction()) {
                    $0.input = 2
                    $0.output = -1
                    $0.symlink = made(Pb_FileActionSymlink()) {
                        $0.oldpath = "f"; $0.newpath = "/d/l"; $0.timestamp = -1
                    }
                },
                made(Pb_FileAction()) {
                    $0.input = 3
                    $0.output = -1
                    $0.rm = made(Pb_FileActionRm()) { $0.path = "/d/e" }
                },
                made(Self.copy("/f", "/d/")) {
                    $0.input = 4
                    $0.secondaryInput = 0
                    $0.copy.dest = "/d/g"
                },
            ], [input])
        #expect(result?.layers.count == 1)
        #expect(
            try files.look(result, "ls d; cat d/l; stat -c ' %a %u:%g %Y' d/f; stat -c %a d")
                == "f\ng\nl\ntext 604 5:6 3\n750\n")
    }

    @Test(arguments: ["", "z", "j", "J", "--zstd"])
    func `archives are unpacked and other files are copied`(compression: String) async throws {
        let files = try Files()
        defer { files.close() }
        let option = compression.hasPrefix("--") ? compression : compression.isEmpty ? "" : "-\(compression)"
        let input = try files.tree(
            "mkdir -p in/s; echo t > in/s/f; ln -s f in/s/l; ln in/s/f in/h; chmod 711 in/s; tar \(option) -cf a.tar -C in .; rm -r in; echo plain > p"
        )
        let result = try await files.run(
            [Self.copy("/a.tar", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        #expect(try files.look(result, "cat to/s/l; stat -c %a to/s; stat -c %h to/h") == "t\n711\n2\n")
        let plain = try await files.run(
            [Self.copy("/p", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        #expect(try files.look(plain, "cat to/p") == "plain\n")
    }

    @Test(arguments: [
        "gnu", "pax --sparse-version=0.0", "pax --sparse-version=0.1", "pax --sparse-version=1.0",
    ])
    func `sparse files in archives are unpacked`(form: String) async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            """
            truncate -s 4M s
            for i in $(seq 50); do printf $i | dd of=s bs=1 seek=$((i * 70000)) conv=notrunc status=none; done
            echo next >n; tar --format=\(form) --sparse -cf a.tar s n
            """)
        let result = try await files.run(
            [Self.copy("/a.tar", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        let numbers = (1...50).map(String.init).joined()
        #expect(
            try files.look(
                result, "tr -d '\\000' <to/s; stat -c ' %s' to/s; tail -c +3500001 to/s | head -c 2; cat to/n")
                == "\(numbers) 4194304\n50next\n")
    }

    @Test func `a pzstd archive is unpacked, skipping user attributes of symbolic links`() async throws {
        let files = try Files()
        defer { files.close() }
        // pzstd starts with a skippable frame, here with the 4 bytes "skip". GNU tar accepts any pax record for a link.
        let input = try files.tree(
            """
            echo t >f; ln -s f l; tar --format=pax --pax-option=SCHILY.xattr.user.k:=v -cf a l f
            { printf 'P*M\\030\\004\\000\\000\\000skip'; zstd -q -c a; } >a.tar.zst
            """)
        let result = try await files.run(
            [Self.copy("/a.tar.zst", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        #expect(try files.look(result, "cat to/l; getfattr --only-values -n user.k to/f") == "t\nv")
    }

    @Test(arguments: ["cat", "gzip", "zstd -q -c", "bzip2", "xz"])
    func `unpacking keeps owners and whiteout names, and stops at the end-of-archive marker`(
        program: String
    ) async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            """
            mkdir d; echo t >d/.wh.f; echo u >d/f; chown 7:70000 d/f
            { tar -cf - d; echo behind; } | \(program) >a; rm -r d
            """)
        let result = try await files.run(
            [Self.copy("/a", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        #expect(try files.look(result, "cat to/d/.wh.f to/d/f; stat -c %u:%g to/d/f; ls to") == "t\nu\n7:70000\nd\n")
    }

    @Test func `files that only look like archives are copied`() async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            """
            echo t >f; tar -cf tar f; gzip -c tar | bzip2 >twice; gzip -c f >text.gz; head -c 2048 /dev/zero >zeros
            { printf g; tail -c +2 tar; } >sum; gzip -c tar | head -c 12 >start.gz; head -c 100 tar >short
            """)
        for name in ["twice", "text.gz", "zeros", "sum", "start.gz", "short"] {
            let result = try await files.run(
                [Self.copy("/\(name)", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
            #expect(try files.look(result, "ls to") == "\(name)\n")
        }
    }

    @Test(arguments: ["cat", "gzip", "zstd -q -c", "xz"])
    func `a truncated archive fails with its path`(program: String) async throws {
        let files = try Files()
        defer { files.close() }
        let input = try files.tree(
            "head -c 400000 /dev/urandom >f; tar -cf - f | \(program) >whole; head -c 300000 whole >a")
        let error = await #expect(throws: OperationError.self) {
            try await files.run(
                [Self.copy("/a", "/to/") { $0.attemptUnpackDockerCompatibility = true }], [.scratch, input])
        }
        #expect(error?.description.hasPrefix("/a ") == true, "\(String(describing: error))")
    }
}
