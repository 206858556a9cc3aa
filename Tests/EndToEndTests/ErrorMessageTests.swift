internal import Foundation
internal import Testing

extension EndToEnd {
    /// Common mistakes of new users.
    ///
    /// Each message says what happened and what to do.
    @Suite struct ErrorMessage {
        /// A shell command line, its exit status, and the expected cause and remedy in its message.
        private typealias Case = (line: String, status: Int32, happened: String, remedy: String)

        /// `$P` is the executable, and `$NODE` the arguments that start a separate node.
        ///
        /// `$A` is the address of a running node, and `$PORT` its peer port.
        private static let cases: [Case] = [
            ("$P", 0, "Get started:", "peerbuild build -o out ."),
            ("$P biuld .", 64, "`biuld` is not a command", "`peerbuild build`?"),
            ("$P ps", 64, "`ps` is not a command", "`peerbuild status`?"),
            ("$P frobnicate", 64, "`frobnicate` is not a command of `peerbuild`\n", "`peerbuild --help-all`"),
            ("$P help stauts", 64, "`stauts` is not a command", "`peerbuild status`?"),
            ("$P keys rotat", 64, "`rotat` is not a command", "`peerbuild keys rotate`?"),
            ("$P -H x status", 64, "options must follow the command", "`peerbuild status -H x`"),
            ("$P build --no-cahce .", 64, "unknown option '--no-cahce'", "'--no-cache'?"),
            ("$P build -platform x .", 64, "`-platform` is not an option", "`--platform`?"),
            ("$P build -tag x .", 64, "`-tag` is not an option", "`--tag`?"),
            ("$P build", 64, "the directory to build is missing", "`peerbuild build .`"),
            ("$P build --priority soon .", 64, "--priority soon", "low, normal or high"),
            ("$P build --push=maybe .", 64, "'--push' does not take any value", "--help"),
            ("$P $NODE --slots many", 64, "--slots: \"many\"", "must be a number"),
            ("$P status -H localhost", 64, "address 'localhost'", "tcp://HOST:PORT"),
            ("$P build nowhere", 1, "context nowhere does not exist", "specify a directory"),
            ("$P build empty", 1, "no Dockerfile in empty", "with -f"),
            ("$P build podman", 1, "no Dockerfile in podman", "`-f podman/Containerfile`?"),
            ("$P status -H unix:///nowhere", 75, "no node reachable", "`peerbuild node`"),
            // The node may close the connection before the call begins, which has the exit code 75.
            ("$P status -H tcp://127.0.0.1:$PORT || exit 1", 1, "tcp://127.0.0.1:", "not its --bind"),
            // Without CAP_DAC_OVERRIDE, root is subject to file modes like any user.
            (
                "chmod 0 a.sock; setpriv --bounding-set -dac_override $P status -H $A; s=$?; chmod 660 a.sock; exit $s",
                75, "no permission to use the node's socket", "sudo"
            ),
            ("$P why -H $A", 1, "no finished build", "run a build first"),
            ("$P $NODE --cluster-key-file nothing", 1, "nothing cannot be read", "peerbuild keygen"),
            ("$P $NODE --cluster-key-file open-key", 1, "its mode is 644", "`chmod 600 open-key`"),
            ("$P $NODE --bind 127.0.0.1:$PORT", 1, "for peers: address already in use", "--bind"),
            ("$P $NODE --addr $A", 1, "in use by another process", "--addr"),
            ("$P $NODE --root $PWD/a", 1, "another node, a, uses the root directory", "--root"),
            ("$P build -H $A context", 1, "no OCI runtime found", "install crun"),
        ]

        @Test func `each common mistake gives its exit code, cause and remedy`() async throws {
            try await withWorkspace { workspace in
                let key = try await TestCluster.writeKey(in: workspace)
                let node = try TestNode("a", in: workspace, keyFile: key, more: ["--runtime", "/no/crun"])
                try await node.start()
                let address = try await node.peerAddress()
                let stranger = try TestNode(
                    "stranger", in: workspace, join: [address],
                    keyFile: try await TestCluster.writeKey(in: workspace, as: "other-key"))
                try await stranger.start()
                try workspace.write(try workspace.text(of: key), to: "open-key")
                for file in ["empty/readme", "podman/Containerfile", "context/Dockerfile"] {
                    try workspace.write("FROM scratch\nRUN true\n", to: file)
                }
                let environment = [
                    "P": try TestNode.binary(), "A": node.address, "XDG_STATE_HOME": workspace.path,
                    "PORT": String(address.drop { $0 != ":" }.dropFirst()),
                    "NODE": "node --root \(workspace.path)/n --addr unix://\(workspace.path)/n.sock --bind 127.0.0.1:0",
                ]
                for (line, status, happened, remedy) in Self.cases {
                    let result = try await workspace.run(
                        ["sh", "-c", "cd \(workspace.path); " + line], environment: environment)
                    let said = [happened, remedy].allSatisfy { (result.output + result.errors).contains($0) }
                    #expect(said && result.status == status, "\(line): \(result)")
                }
                try await eventually("both ends name the key", state: { node.log + stranger.log }) {
                    [node.log, stranger.log].allSatisfy { $0.contains("another cluster key") }
                }
                #expect(try await stranger.command(["status"]).output.contains("refuses this node"))
            }
        }

        @Test func `builds without a node wait for the locked state directory and say so`() async throws {
            try await withWorkspace { workspace in
                let environment = ["XDG_STATE_HOME": workspace.path, "PEERBUILD_HOST": "", "BUILDKIT_HOST": ""]
                // Hide the socket of any node on this machine.
                let hide = "[ ! -d /run/peerbuild ] || mount -t tmpfs none /run/peerbuild; exec \"$0\" \"$@\""
                let peerbuild = ["unshare", "--mount", "sh", "-c", hide, try TestNode.binary()]
                let context = try workspace.context("FROM scratch\nCOPY file /\n", ["file": "1"])
                // Lock the directory, as a third build would.
                let lock = open(try workspace.write("", to: "peerbuild/lock"), O_RDWR | O_CLOEXEC)
                defer { close(lock) }
                try #require(flock(lock, LOCK_EX) == 0)
                let builds = try (0..<2).map { _ in
                    try workspace.start(peerbuild + ["build", context], environment: environment)
                }
                try await eventually("both wait", state: { builds.map(\.errors).joined() }) {
                    builds.allSatisfy { $0.errors.contains("waiting for another build") }
                }
                flock(lock, LOCK_UN)
                for build in builds { #expect(try await build.end().status == 0, "\(build.errors)") }
                let why = try await workspace.run(peerbuild + ["why", "COPY"], environment: environment)
                #expect(why.output.contains("was cached"), "\(why)")
            }
        }
    }
}
