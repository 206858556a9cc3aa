internal import Foundation
internal import Glibc
internal import Testing

/// Rootless nodes, alone and together with a node that runs as root.
extension EndToEnd {
    @Suite struct Rootless {
        /// Uses every feature of a layer, and then changes each of them.
        private static let dockerfile = """
            FROM base AS first
            COPY tools /
            RUN mkdir -p /d/gone/in /d/replaced /d/renamed /d/marked && cd /d && touch gone/in/f replaced/old marked/f \
                && echo x >renamed/f && cp /bin/busybox able && echo y >suid && chown 1000:65534 suid && chmod 6755 suid \
                && ln suid link && ln -s suid soft && chown -h 7:8 soft && mkfifo pipe && setcap cap_net_raw+ep able \
                && setfattr -n user.note -v 1 suid && setfattr -n user.overlay.opaque -v y marked
            COPY --chown=42:43 --chmod=640 Dockerfile /d/marked/copied
            FROM first
            RUN cd /d && rm -r gone replaced && mkdir replaced && touch replaced/new able && mv renamed moved \
                && ls marked >seen && getfattr -dm- able suid marked replaced >>seen && stat -c '%n %u %g %a' * >>seen
            COPY --from=first /d /copy
            USER 1000:1000
            RUN --mount=type=cache,target=/var/new/cache,uid=1000 --mount=type=secret,id=s,uid=1000 \
                --mount=type=ssh,uid=1000 --mount=from=first,source=/d,target=/mnt \
                touch /var/new/cache/f && test -S $SSH_AUTH_SOCK && (chown 99999 /var/new/cache/f || true) \
                && { id; cat /run/secrets/s /etc/hosts; getfattr -dm- /mnt/*; } >/tmp/seen
            """

        @Test func `rootless and root nodes build the same image, and each builds on the other's layers`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let context = try workspace.context(Self.dockerfile)
                let prepare = """
                    cd "$0"; mkdir tools; python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("../agent")'
                    set -- /usr/sbin/setcap /usr/bin/setfattr /usr/bin/getfattr
                    cp --parents -L $(ldd "$@" | grep -o '/[^ ]*lib[^ ]*' | sort -u) tools; mkdir tools/bin; cp "$@" tools/bin
                    """
                try await workspace.check(["sh", "-ec", prepare, context])
                let key = try await TestCluster.writeKey(in: workspace)
                try await workspace.check(["chown", "-R", "4711", workspace.path])
                let user = try await OrdinaryUser(in: workspace)
                let flags = [
                    "-q", "--secret", "id=s,src=\(context)/Dockerfile", "--ssh", "default=\(workspace.path)/agent",
                    "--build-arg", "SOURCE_DATE_EPOCH=1", "-o",
                    "type=oci,rewrite-timestamp=true,dest=\(workspace.path)/o",
                ]
                let alone = try await workspace.check(
                    user.launcher + [try TestNode.binary(), "build", "--build-context", base.argument, context] + flags)
                #expect(alone.hasPrefix("sha256:"))

                for rootBegins in [true, false] {
                    let root = try TestNode("root-\(rootBegins)", in: workspace, keyFile: key)
                    try await root.start()
                    let plain = try TestNode(
                        "plain-\(rootBegins)", in: workspace, join: [try await root.peerAddress()], keyFile: key,
                        launcher: user.launcher)
                    try await plain.start()
                    try await root.waitForMember(plain.name, "alive")
                    try await plain.waitForMember(root.name, "alive")
                    let (one, other) = rootBegins ? (root, plain) : (plain, root)
                    try await Self.only(one, not: other) {
                        try await one.mustBuild(
                            context, base: base, ["--target", "first", "--build-arg", "SOURCE_DATE_EPOCH=1"])
                    }
                    try await Self.only(other, not: one) {
                        let image = try await other.mustBuild(context, base: base, flags).output
                        let pulled = try await other.status().counters.layerBytesPulled
                        #expect(image == alone && pulled > 0, "at \(other.name)")
                    }
                    if rootBegins { try await Self.checkRefusals(of: plain, beside: root, base, workspace) }
                    try await root.stop()
                    #expect(try await plain.stop() == 0)
                }
            }
        }

        @Test func `a rootless node keeps the device files in /dev, and lets no step see their replacements`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let context = try workspace.context(
                    """
                    FROM base AS devices
                    ADD devices.tar /
                    RUN test -c /dev/null && touch /ran
                    FROM base AS mounted
                    RUN --mount=from=devices,target=/run/src/tree true
                    FROM base
                    COPY --from=devices / /
                    RUN --mount=from=devices,source=/bin,target=/mnt test -e /ran
                    ENV BUILDKIT_SCAN_SOURCE=/run/src/tree
                    RUN --mount=from=devices,target=/run/src/tree test -e /run/src/tree/ran
                    """)
                let prepare = """
                    cd "$0"; mkdir -p dev/disk; mknod dev/null c 1 3; mknod dev/disk/a b 7 1; ln dev/null dev/same
                    tar --sort=name -cf devices.tar dev; rm -r dev
                    """
                try await workspace.check(["sh", "-ec", prepare, context])
                try await workspace.check(["chown", "-R", "4711", workspace.path])
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, launcher: try await OrdinaryUser(in: workspace).launcher)
                try await node.start()
                try await node.mustBuild(context, base: base, ["-o", "type=oci,dest=\(context).tar"])
                let list = #"for blob in $(tar -tf "$0"); do tar -xOf "$0" $blob | tar -tvz; done 2>/dev/null; true"#
                let files = try await workspace.check(["sh", "-c", list, context + ".tar"])
                #expect(files.contains(/(?m)^c.* 1,3 .* dev\/null$/), "\(files)")
                #expect(files.contains(/(?m)^b.* 7,1 .* dev\/disk\/a$/), "\(files)")
                let refusal = try await node.build(context, base: base, ["--target", "mounted"]).errors
                #expect(refusal.contains("the mount at /run/src/tree has device files"), "\(refusal)")
            }
        }

        @Test func `without a member that has root, a step may ignore a failed mknod, and root gets no such result`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                func context(_ tag: String) throws -> String {
                    try workspace.context(
                        """
                        FROM base AS run
                        RUN mknod /null c 1 3; echo \(tag) $(test -c /null && echo device || echo none) >/kind
                        RUN cat /proc/sys/kernel/random/uuid >/run-id
                        FROM scratch
                        COPY --from=run /kind /run-id /
                        """)
                }
                let (first, second) = (try context("first"), try context("second"))
                let key = try await TestCluster.writeKey(in: workspace)
                try await workspace.check(["chown", "-R", "4711", workspace.path])
                let plain = try TestNode(
                    "plain", in: workspace, keyFile: key, launcher: try await OrdinaryUser(in: workspace).launcher)
                try await plain.start()
                func files(at node: TestNode, _ more: [String] = []) async throws -> [String] {
                    try await node.mustBuild(first, base: base, ["-o", first + ".out"] + more)
                    return try ["kind", "run-id"].map { try workspace.text(of: "\(first).out/\($0)") }
                }
                let cache = workspace.path + "/cache"
                let alone = try await files(at: plain, ["--cache-to", "type=local,mode=max,dest=\(cache)"])
                #expect(alone[0] == "first none\n")
                #expect(try await files(at: plain) == alone)

                let root = try TestNode("root", in: workspace, join: [try await plain.peerAddress()], keyFile: key)
                try await root.start()
                try await root.waitForMember(plain.name, "alive")
                try await plain.waitForMember(root.name, "alive")
                let withRoot = try await files(at: root, ["--cache-from", "type=local,src=\(cache)"])
                #expect(withRoot[0] == "first device\n")
                #expect(try await files(at: plain) == withRoot)

                // A member that is down still counts, also after a restart.
                try await root.crash()
                try await plain.crash()
                try await plain.start()
                let refusal = try await plain.build(second, base: base)
                #expect(refusal.status == 1)
                #expect(refusal.errors.contains("creates a device file"), "\(refusal)")
            }
        }

        /// Checks that steps which need more than a rootless node can do run on the other node, which also sends the
        /// result.
        private static func checkRefusals(
            of plain: TestNode, beside root: TestNode, _ base: BaseImage, _ workspace: Workspace
        ) async throws {
            let context = try workspace.context(
                "FROM base\nRUN touch /f; chown 70000 /f; true\nRUN mknod /null c 1 3; stat -c '=%u %F' /f /null")
            try await only(plain, not: root) {
                let refusal = try await plain.build(context, base: base).errors
                #expect(refusal.contains("only the user and group IDs 0 to 65536"), "\(refusal)")
            }
            let output = ["-o", "type=oci,dest=\(workspace.path)/o"]
            let said = try await plain.mustBuild(context, base: base, output).errors
            #expect(said.contains("=70000 regular") && said.contains("=0 character"), "\(said)")
        }

        private static func only(_ node: TestNode, not other: TestNode, _ body: () async throws -> Void) async throws {
            try await node.drain([other])
            try await body()
            _ = try await other.command(["uncordon", other.name])
            try await eventually("\(other.name) takes steps again") {
                try await node.status().members.allSatisfy { !$0.conditions.contains("draining") }
            }
        }

        @Test(arguments: [":", "mount --bind /dev/null /usr/bin/slirp4netns"])
        func `rootless steps reach hosts and DNS through slirp4netns or pasta, not nodes, and die with the node`(
            setUp: String
        )
            async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let (space, own) = (network.namespace(of: "a"), try network.address(of: "a"))
                try await workspace.check(["ip", "-n", space, "route", "add", "default", "via", "10.213.0.99"])
                try await workspace.check(["ip", "-n", space, "addr", "add", "100.100.100.200/32", "dev", "lo"])
                let enter = ["nsenter", "--net=/run/netns/\(space)"]
                let servers = """
                    busybox httpd -p 80 -h /etc
                    dnsmasq -d --conf-file=/dev/null -Rhz -a127.0.0.1 --host-record=web.test,\(own) & wait
                    """
                _ = try workspace.start(enter + ["unshare", "--fork", "--kill-child", "--pid", "sh", "-c", servers])
                let base = try await BaseImage.make(in: workspace)
                let node = try TestNode(
                    "a", in: workspace, bind: "127.0.0.1:7946", keyFile: nil, namespace: space,
                    resolver: try workspace.write("nameserver 127.0.0.1\n", to: "resolver"),
                    launcher: try await OrdinaryUser(in: workspace, setUp: setUp).launcher,
                    more: ["--addr", "tcp://0.0.0.0:1234", "--insecure"])
                try await node.start()
                let context = try workspace.context(
                    """
                    FROM base
                    RUN until wget -qO/dev/null web.test/passwd; do sleep 0.1; done; \
                        for to in "\(own) 80" "\(own) 1234" "169.254.254.2 80" "fd00::2 80" "127.0.0.1 80" \
                        "100.100.100.200 80"; do \
                        nc -w 5 $to </dev/null && echo "open=$to"; done; echo done=$((1+1)); exec sleep 4711
                    """)
                let build = try node.startBuild(context, base: base)
                try await eventually("the step", state: { build.errors + node.log }) { build.errors.contains("done=2") }
                let open = build.errors.split(separator: "\n").filter { $0.contains(" open=") }
                #expect(open.count == 1 && open[0].hasSuffix("\(own) 80"), "\(build.errors)")
                let namespace = try FileManager.default.destinationOfSymbolicLink(
                    atPath: "/proc/\(node.process?.pid ?? 0)/ns/user")
                try await node.crash()
                try await eventually("the end of all processes of the node") {
                    try FileManager.default.contentsOfDirectory(atPath: "/proc").allSatisfy {
                        (try? FileManager.default.destinationOfSymbolicLink(atPath: "/proc/\($0)/ns/user")) != namespace
                            || (try? workspace.text(of: "/proc/\($0)/stat"))?.contains(") Z ") != false
                    }
                }
            }
        }

        @Test func `with a masked proc, steps run without a process sandbox and leave no processes behind`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                // As in a Kubernetes pod with fsGroup and without privileges.
                let setUp = """
                    mount --bind -o ro /proc/sys /proc/sys; rm /dev/net/tun
                    install -d -o 4711 -g 4711 -m 2775 \(workspace.path)/volume
                    """
                let launcher = try await OrdinaryUser(in: workspace, setUp: setUp).launcher
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, root: workspace.path + "/volume/root", launcher: launcher,
                    more: ["--no-process-sandbox"])
                try await node.start()
                let context = try workspace.context(
                    """
                    FROM base
                    COPY Dockerfile /copied/
                    RUN mkdir /made; setsid sh -c 'sleep 4712 & touch /started; wait' & \
                        until [ -e /started ]; do sleep 0.01; done
                    RUN test -d /proc/$$/fd && ! cat /proc/\(node.process?.pid ?? 0)/environ \
                        && echo "left=$(ps | grep -c 'sleep 471[2]')" modes=$(stat -c %a /copied /made)
                    """)
                let progress = try await node.mustBuild(context, base: base).errors
                #expect(progress.contains("left=0 modes=755 755"), "\(progress)")
                #expect(try await node.stop() == 0)
            }
        }

        @Test func `a rootless node reports what the machine lacks, with a remedy`() async throws {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let context = try workspace.context("FROM base\nRUN true")
                let usual = "builder:200000:65536"
                let cases = [
                    ("other:100000:65536", ":", "sudo usermod --add-subuids 165536-231071"),
                    (usual, "mount --bind /dev/null /usr/bin/newuidmap", "sudo apt install uidmap"),
                    (usual, "chmod 600 /dev/net/tun", "sudo chmod 666 /dev/net/tun"),
                    // The layers of the previous build were written with the other ID ranges.
                    ("builder:300000:65536", ":", "restore the ranges in /etc/subuid"),
                ]
                for (ranges, setUp, remedy) in cases {
                    let user = try await OrdinaryUser(in: workspace, ranges: ranges, setUp: setUp)
                    let result = try await workspace.run(
                        user.launcher + [try TestNode.binary(), "build", "--build-context", base.argument, context])
                    #expect(result.status == 1 && result.errors.contains(remedy), "\(result.errors)")
                }
            }
        }
    }
}
