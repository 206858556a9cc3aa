internal import Foundation
internal import Glibc
internal import Testing

/// The node as systemd and the drivers of buildx start it.
extension EndToEnd {
    @Suite struct Packaging {
        /// Simulates systemd for two consecutive nodes: keeps the socket, passes it on, and prints the notifications.
        private static let manager = """
            import os, socket, subprocess, sys
            program, work = sys.argv[1:]
            api, notices = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            api.bind(work + "/api.sock"); api.listen(); notices.bind(work + "/notices")
            for _ in range(2):
                client = subprocess.Popen([program, "status", "-H", "unix://" + work + "/api.sock"], stdout=2)
                node = subprocess.Popen(
                    ["sh", "-c", 'LISTEN_PID=$$ exec "$@"', "sh", program, "node", "--root", work + "/root",
                     "--bind", "127.0.0.1:0", "--drain-timeout", "10s"],
                    pass_fds=[api.fileno()], env=dict(os.environ, LISTEN_FDS="1", NOTIFY_SOCKET=work + "/notices"))
                print(*notices.recv(999).decode().split(), client.wait())
                node.terminate()
                print(*notices.recv(999).decode().split(), node.wait())
            """

        /// Simulates a driver's `exec`: each connection to a socket becomes standard input and output of a command.
        private static let exec = """
            import socket, subprocess, sys
            door = socket.socket(socket.AF_UNIX); door.bind(sys.argv[1]); door.listen(); print("open", flush=True)
            while True:
                with door.accept()[0] as client: subprocess.Popen(sys.argv[2:], stdin=client, stdout=client)
            """

        @Test func `socket activation serves two consecutive nodes`() async throws {
            try await withWorkspace { workspace in
                let said = try await workspace.check([
                    "python3", "-c", Self.manager, try TestNode.binary(), workspace.path,
                ])
                let life = "READY=1 0\nSTOPPING=1 STATUS=draining EXTEND_TIMEOUT_USEC=40000000 0\n"
                #expect(said == life + life)
            }
        }

        @Test func `a node with the files of init serves its client over TLS, and reports its commit`() async throws {
            try await withWorkspace { workspace in
                let (peerbuild, out) = (try TestNode.binary(), workspace.path + "/cluster")
                let command = [peerbuild, "init", "--out", out, "*.example", "127.0.0.1", "127.0.0.1"]
                #expect(try await workspace.check(command).hasSuffix(" tcp://127.0.0.1:1234\n"))
                #expect(try await workspace.run(command).errors.contains("choose a new directory"))
                let issued = try await workspace.check([
                    peerbuild, "cert", "issue", "--ca-dir", out, "--name", "a", "--role", "build", "--out", out + "/a",
                ])
                #expect(issued.hasSuffix(" tcp://127.0.0.1:1234\n"))

                let files = """
                    ip link set lo up && mount -t tmpfs tmpfs /run && mkdir /run/etc && cp -a \(out)/node /run/etc/peerbuild &&
                    mount -t overlay none -o lowerdir=/run/etc:/etc /etc && exec "$@"
                    """
                let node = try workspace.start([
                    "unshare", "--mount", "--net", "sh", "-c", files, "sh", peerbuild, "node", "--root", out + "/root",
                    "--config", "/etc/peerbuild/peerbuild.toml", "--drain-timeout", "0s",
                ])
                try await eventually("the node serves", state: { node.errors }) { node.errors.contains("serves") }
                let status = try await workspace.check([
                    "nsenter", "--net", "--target", "\(node.pid)", peerbuild, "status", "--addr",
                    "tcp://127.0.0.1:1234",
                    "--tlscacert", out + "/client/ca.pem", "--tlscert", out + "/client/cert.pem", "--tlskey",
                    out + "/client/key.pem",
                ])
                let version = try await workspace.check([peerbuild, "version"])
                    .replacing("peerbuild ", with: "version: ").replacing(" (commit ", with: "+").replacing(
                        ")", with: "")
                #expect(status.contains(version), "\(status)")
            }
        }

        @Test func `the commands of buildx's drivers start a builder, probe it and build through it`() async throws {
            try await withWorkspace { workspace in
                // The container's files that the drivers rely on.
                let (etc, run) = (workspace.path + "/etc", workspace.path + "/run")
                try workspace.write("[worker.oci]\ncniPoolSize = 4\n[registry]\n", to: "etc/buildkit/buildkitd.toml")
                try workspace.write("", to: "run/empty")
                let files = """
                    cp -a /etc/passwd /etc/resolv.conf /etc/hosts \(etc) && mkdir \(run)/lib && mount --bind \(etc) /etc &&
                    mount --bind \(run)/lib /var/lib && mount --bind \(run) /run && exec "$@"
                    """
                for name in ["buildkitd", "buildctl"] {
                    try FileManager.default.createSymbolicLink(
                        atPath: workspace.path + "/" + name, withDestinationPath: try TestNode.binary())
                }
                let daemon = try workspace.start([
                    "unshare", "--mount", "sh", "-c", files, "sh", "env", "-u", "PEERBUILD_CONFIG",
                    workspace.path + "/buildkitd", "--allow-insecure-entitlement=network.host",
                ])
                try await eventually("the builder serves", state: { daemon.errors }) {
                    daemon.errors.contains("serves")
                }
                let inside = ["nsenter", "--mount", "--target", "\(daemon.pid)"]
                let buildctl = inside + [workspace.path + "/buildctl"]
                let workers = try await workspace.check(buildctl + ["debug", "workers"])
                let version = try await workspace.check(inside + [workspace.path + "/buildkitd", "--version"])
                    .split(separator: " ")
                #expect(workers.contains("linux/") && version.count == 4 && version[2].hasPrefix("v0."))

                let socketPath = workspace.path + "/door.sock"
                let exec = try workspace.start(["python3", "-c", Self.exec, socketPath] + buildctl + ["dial-stdio"])
                try await eventually("the socket is open", state: { exec.errors }) { exec.output == "open\n" }
                let large = String(repeating: "0123456789abcde\n", count: 100_000)
                try await workspace.check([
                    try TestNode.binary(), "build", "-H", "unix://" + socketPath, "-o", workspace.path + "/out",
                    try workspace.context("FROM scratch\nCOPY large /\n", ["large": large]),
                ])
                let isEqual = try workspace.text(of: workspace.path + "/out/large") == large
                #expect(isEqual && daemon.errors.contains("worker.oci.cniPoolSize has no effect"), "\(daemon.errors)")
                daemon.send(SIGTERM)
                #expect(try await daemon.end().status == 0, "\(daemon.errors)")
            }
        }
    }
}
