"""Compares the cache bucket with buildkitd's s3 cache: scripts/bench bucket --repository DIR [OPTION]... [ROW]...

  new   a new, empty node builds and pushes the next commit
  ten   ten new nodes do that at once, each with a commit of its own; runs once
  warm  an unchanged build, and one that misses everything, on three nodes with and without a bucket

The repository is a Go module with a vendor directory. Its image has a layer with 1 GB of dependencies, and Go's build
cache in a cache mount. Every run also counts the requests that store that layer. MinIO is 50 ms away, at 400 Mbit/s for
each connection. The command exits with 1 if a target is missed, or if the sides push different trees.
"""
import concurrent.futures
import contextlib
import json
import os
import shutil
import signal
import socket
import sys
import tempfile
import threading
import time
from pathlib import Path

from ci import NODES, OURS, THEIRS, Bench, Kind, option_parser, print_header, push_flags, resource_usage
from daemon import run
from images import output, push_layout, start
from inputs import make_dependencies, make_inputs

SERVER_PORT, LINK_PORT = 9000, 9001
ROUND_TRIP_SECONDS, BYTES_PER_SECOND = 0.05, 50e6


class Link:
    """A TCP proxy to the server that delays each connection and each response by a round trip, and limits the rate."""

    def __init__(self):
        self.downloads = []
        listener = socket.create_server(("127.0.0.1", LINK_PORT), backlog=512)
        threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def accept(self, listener):
        while True:
            ends, has_request = (listener.accept()[0], socket.create_connection(("127.0.0.1", SERVER_PORT))), threading.Event()
            for arguments in (*ends, False), (*ends[::-1], True):
                threading.Thread(target=self.copy, args=[*arguments, has_request], daemon=True).start()

    def copy(self, source, target, is_response, has_request):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        due, buffer = time.monotonic() + ROUND_TRIP_SECONDS, memoryview(bytearray(1 << 19))
        with contextlib.suppress(OSError):
            while count := source.recv_into(buffer):
                # A late wake-up is made up for.
                due = max(due, time.monotonic() - 0.01) + count / BYTES_PER_SECOND
                if not is_response:
                    has_request.set()
                else:
                    self.downloads.append(count)
                    if has_request.is_set():
                        has_request.clear()
                        due = time.monotonic() + ROUND_TRIP_SECONDS + count / BYTES_PER_SECOND
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(buffer[:count])
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def wait_until_idle(nodes):
    """Keeps the uploads and warm replicas of one side from slowing down the other; they start within 6 s."""
    for _ in range(50):
        before, _ = resource_usage(nodes)
        time.sleep(6)
        if resource_usage(nodes)[0] - before < 0.6:
            return


class BucketBench(Bench):
    def __init__(self, options, work, stack):
        super().__init__(options, work, stack)
        os.environ.update(MINIO_ROOT_USER="bench", MINIO_ROOT_PASSWORD="bench-secret", MINIO_BROWSER="off",
                          MINIO_UPDATE="off", AWS_ACCESS_KEY_ID="bench", AWS_SECRET_ACCESS_KEY="bench-secret",
                          PEERBUILD_CACHE_BUCKET_KEY=output(options.peerbuild, "keygen").decode())
        (work / "minio/cache").mkdir(parents=True)
        start(stack, work / "minio.log", [options.minio, "server", "--address", f"127.0.0.1:{SERVER_PORT}", work / "minio"],
              "curl", "-f", f"http://127.0.0.1:{SERVER_PORT}/minio/health/cluster")
        self.link, self.next_commits = Link(), iter(self.commits(options.rounds + 12))
        self.dockerfile(
            f"FROM {self.debian} AS dependencies", "ARG SALT=0",
            f"RUN --mount=from={push_layout(self.inputs / 'dependencies', 'dependencies')},target=/mnt "
            "tar -C /opt -xf /mnt/all.tar.gz && echo $SALT >/salt",
            "FROM dependencies", "WORKDIR /src", "COPY . .",
            "RUN --mount=type=cache,id=go-build-$SALT,target=/cache HOME=/tmp/home GOCACHE=/cache "
            f"/opt/go/bin/go build -buildvcs=false -o /app {options.package} && rm -rf /tmp/home")

    @contextlib.contextmanager
    def new(self, side, count=1, has_bucket=True):
        flags = ["--cache-bucket", "s3://cache/ours", "--cache-bucket-endpoint", f"http://127.0.0.1:{LINK_PORT}"]
        with tempfile.TemporaryDirectory(dir=self.work) as folder, contextlib.ExitStack() as stack:
            yield self.start_side(stack, side, Path(folder), None, count, flags=flags * has_bucket)

    def push(self, side, daemon, folder, *flags):
        cache = (f"type=s3,bucket=cache,prefix=theirs/,region=us-east-1,use_path_style=true,"
                 f"endpoint_url=http://127.0.0.1:{LINK_PORT}")
        if side == THEIRS:
            flags += "--cache-from", cache, "--cache-to", cache + ",mode=max"
        return self.timed(daemon, *push_flags(f"{side}/app"), *flags, context=folder)[0]

    def drain(self, nodes):
        for node in filter(lambda node: node.peerbuild, nodes):
            run(node.peerbuild, "drain", "-H", node.address, "--timeout", "10m", node.root.name)
            run(node.peerbuild, "uncordon", "-H", node.address, node.root.name)

    def counters(self, node):
        return json.loads(output(node.peerbuild, "status", "-H", node.address, "--format", "json"))["counters"]["bucket"]

    def fill(self):
        with self.checkout(next(self.next_commits)) as folder:
            for side in self.sides:
                with self.new(side) as (daemon,):
                    if side == OURS:
                        self.build(daemon, "--target", "dependencies", context=folder)
                        self.drain([daemon])
                        self.print_line(Kind("requests to store the dependencies and their images", None, 200),
                                        [sum(self.counters(daemon)["requests"].values())], [0])
                    self.push(side, daemon, folder)

    def new_node(self):
        """The time includes the start of the daemon and the upload of the new results."""
        def job(side):
            began = time.monotonic()
            with self.new(side) as (daemon,):
                seconds = self.push(side, daemon, folder)
                self.drain([daemon])
                return time.monotonic() - began, seconds

        for _ in self.rounds(0):
            with self.checkout(next(self.next_commits)) as folder:
                self.measure([Kind("a new node, from its start until its cache is uploaded, s", 0.4),
                              Kind("... only the build and push, s")], job)
        self.report()
        self.compare("app")

    def ten_nodes(self):
        def jobs(side):
            self.link.downloads.clear()
            with self.new(side, len(folders)) as daemons, concurrent.futures.ThreadPoolExecutor(len(folders)) as pool:
                list(pool.map(lambda daemon, folder: self.push(side, daemon, folder), daemons, folders))
            return [sum(self.link.downloads) / 1e6]

        with contextlib.ExitStack() as stack:
            folders = [stack.enter_context(self.checkout(next(self.next_commits))) for _ in range(10)]
            self.measure([Kind("ten new nodes at once, from the bucket, MB", 0.15)], jobs)

    def warm_cluster(self):
        """Here the second side is a cluster without a bucket."""
        def job(side, salt, is_new):
            seconds = self.push(OURS, clusters[side][0], folder, "--build-arg", f"SALT={side}-{salt}")
            if is_new:
                wait_until_idle(ours + plain)
            return [seconds]

        with (self.new(OURS, NODES) as ours, self.new(OURS, NODES, has_bucket=False) as plain,
              self.checkout(next(self.next_commits)) as folder):
            clusters = {OURS: ours, THEIRS: plain}
            for nodes in clusters.values():
                self.build(nodes[0], "--target", "dependencies", "--build-arg", "SALT=warm", context=folder)
            wait_until_idle(ours + plain)
            for number, _ in self.rounds(0):
                self.measure([Kind("a build that misses everything, against no bucket, s", 1.05)],
                             lambda side: job(side, number, True))
            for _ in range(10 * self.options.rounds):
                self.measure([Kind("an unchanged build, against no bucket, s", 1.05)], lambda side: job(side, number, False))


ROWS = {"new": BucketBench.new_node, "ten": BucketBench.ten_nodes, "warm": BucketBench.warm_cluster}


def main():
    parser = option_parser("bucket", __doc__, ROWS)
    parser.add_argument("--package", default=".", help="the Go package to build (default: .)")
    parser.add_argument("--minio", metavar="FILE", default="minio")
    options = parser.parse_args()
    options.peerbuild, options.older, options.rootless = os.environ["PEERBUILD_BINARY"], None, None
    if not set(options.rows) <= set(ROWS) or options.rounds < 1:
        parser.error(f"the rows are {', '.join(ROWS)}; --rounds must be at least 1")
    for program in options.buildx, options.buildkitd, options.minio, options.runtime:
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.prepare:
        make_inputs(options.inputs)
        return make_dependencies(options.inputs)
    with (tempfile.TemporaryDirectory(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp")) as work,
          contextlib.ExitStack() as stack):
        bench = BucketBench(options, Path(work), stack)
        print_header("", "PeerBuild", "Compared with", "Ratio", "Target")
        bench.fill()
        for row in options.rows:
            ROWS[row](bench)
            bench.report()
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
