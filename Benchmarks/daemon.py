#!/usr/bin/env python3
"""Compares PeerBuild with another BuildKit daemon: scripts/bench daemon --against COMMAND [ROW]...

COMMAND starts the other daemon and gets `--root DIR --addr ADDRESS`, for example
'buildkitd --oci-worker-binary crun --containerd-worker=false'. Each figure is a median; a ratio below 1 means that PeerBuild
is faster. The command fails if the two produce different files. Needs root, buildctl, and docker-registry for `export`.
"""
import argparse
import collections
import contextlib
import hashlib
import os
import random
import shlex
import shutil
import socket
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent / "scripts"
START_SECONDS = 60
# The time after its start at which a daemon counts as idle.
IDLE_SECONDS = 5


def run(*command):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, errors="replace")
    if done.returncode:
        sys.exit(f"bench: {shlex.join(map(str, command))} failed:\n{done.stderr[-2000:]}")
    return done


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def wait_for(condition, what):
    deadline = time.monotonic() + START_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"bench: {what} did not happen within {START_SECONDS} s")
        time.sleep(0.05)


def busy_seconds():
    """CPU time of the whole machine, so that steps and clients count too."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def tree_of(archive):
    with tarfile.open(archive) as members:
        return {
            os.path.normpath(member.name): (
                member.mode, member.uid, member.gid, member.linkname if member.issym() else member.isdir()
                or hashlib.sha256(members.extractfile(member).read()).hexdigest())
            for member in members}


def compare_trees(name, ours, theirs):
    # Runtimes leave mount points behind in different ways.
    paths = {path for path, _ in ours.items() ^ theirs.items()} - {".", "dev", "etc", "proc", "sys"}
    if paths:
        sys.exit(f"bench: the trees of {name} differ in {sorted(paths)[:10]}")


class Bench:
    def __init__(self, options, work):
        self.options, self.work = options, work
        self.figures = collections.defaultdict(lambda: ([], []))
        self.base = work / "base"
        run(SCRIPTS / "make-base-image", self.base)
        self.key = work / "key"
        self.key.touch(0o600)
        self.key.write_bytes(subprocess.check_output([options.peerbuild, "keygen"]))

    @contextlib.contextmanager
    def process(self, command):
        with open(self.work / "daemons.log", "a") as log:
            process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.terminate()
            process.wait()

    @contextlib.contextmanager
    def daemons(self, count=1):
        """Starts a PeerBuild cluster and as many other daemons, as two lists of (address, process ID)."""
        with tempfile.TemporaryDirectory(dir=self.work) as folder, contextlib.ExitStack() as stack:
            sides, seed = ([], []), None
            for number in range(count):
                bind = f"127.0.0.1:{free_port()}"
                ours = [self.options.peerbuild, "node", "--name", f"n{number}", "--bind", bind,
                        "--cluster-key-file", self.key, "--drain-timeout", "0s"] + (["--join", seed] if seed else [])
                seed = seed or bind
                for side, command in enumerate([ours, shlex.split(self.options.against)]):
                    root = f"{folder}/{side}-{number}"
                    address = f"unix://{root}.sock"
                    process = stack.enter_context(self.process(command + ["--root", root, "--addr", address]))
                    workers = [self.options.buildctl, "--addr", address, "debug", "workers"]
                    wait_for(lambda: subprocess.run(workers, capture_output=True).returncode == 0, f"the start of {command[0]}")
                    sides[side].append((address, process.pid))
            status = [self.options.peerbuild, "status", "-H", sides[0][-1][0], "--format", "json"]
            wait_for(lambda: subprocess.check_output(status).count(b'"alive"') >= count, "the meeting of the nodes")
            yield sides

    def project(self, name, lines):
        folder = self.work / name
        folder.mkdir(exist_ok=True)
        (folder / "Dockerfile").write_text("\n".join(lines) + "\n")
        return folder

    def build(self, daemon, folder, *more):
        run(self.options.buildctl, "--addr", daemon[0], "build", "--progress", "plain", "--frontend", "dockerfile.v0",
            "--local", f"context={folder}", "--local", f"dockerfile={folder}", "--oci-layout", f"base={self.base}",
            "--opt", "context:busybox=oci-layout://base@" + self.base_digest(), *more)

    def base_digest(self):
        return "sha256:" + (self.base / "index.json").read_text().split("sha256:")[1][:64]

    def measure(self, name, goal, work, busy_goal=None):
        """Calls work(0) for PeerBuild and work(1) for the other daemon; the order alternates."""
        for side in (0, 1) if len(self.figures[name, goal][0]) % 2 else (1, 0):
            os.sync()
            began, busy = time.monotonic(), busy_seconds()
            work(side)
            self.figures[name, goal][side].append(time.monotonic() - began)
            if busy_goal:
                self.figures[name + ", CPU", busy_goal][side].append(busy_seconds() - busy)

    def compare(self, sides, folder):
        trees = []
        for daemons in sides:
            self.build(daemons[0], folder, "--output", f"type=tar,dest={self.work}/tree.tar")
            trees.append(tree_of(self.work / "tree.tar"))
        compare_trees(folder.name, *trees)

    def rounds(self):
        return range(self.options.rounds)

    def steps(self):
        with self.daemons() as sides:
            for daemons in sides:
                self.build(daemons[0], self.project("steps", ["FROM busybox", "RUN true"]))
            for _ in self.rounds():
                folder = self.project("steps", ["FROM busybox"] + [f"RUN true {uuid.uuid4()}" for _ in range(20)])
                stock = lambda side: self.build(sides[side][0], folder)
                own = lambda side: stock(side) if side else run(
                    self.options.peerbuild, "build", "-H", sides[0][0][0], "--progress", "plain",
                    "--build-context", f"busybox=oci-layout://{self.base}:latest", folder)
                self.measure("20 x RUN true, cold", 0.4, stock)
                self.measure("unchanged, by buildctl", 0.4, stock)
                own(0)
                self.measure("unchanged, by peerbuild build", 0.5, own)
            self.compare(sides, folder)

    def context(self):
        folder = self.project("context", ["FROM scratch", "COPY . /app"])
        for number in range(20_000):
            (folder / f"d{number // 100}").mkdir(exist_ok=True)
            (folder / f"d{number // 100}/f{number}").write_bytes(random.randbytes(25_000))
        for round in self.rounds():
            with self.daemons() as sides:
                build = lambda side: self.build(sides[side][0], folder)
                self.measure("20,000 files, first", 0.6, build)
                self.measure("20,000 files, nothing changed", 0.5, build)
                (folder / "d0/f0").write_bytes(random.randbytes(25_000))
                self.measure("20,000 files, one changed", 0.2, build)
                if round == 0:
                    self.compare(sides, folder)
        shutil.rmtree(folder)

    def export(self):
        """The layers hold the machine's own libraries, which compress as the files of real images do."""
        folder = self.project("export", [])
        files = (path for path in sorted(Path("/usr/lib").rglob("*")) if path.is_file() and not path.is_symlink())
        for layer in range(4):
            (folder / f"{layer}").mkdir()
            room = 64 << 20
            for number, path in enumerate(files):
                room -= (folder / f"{layer}/{number}").write_bytes(path.read_bytes()[:min(room, 8 << 20)])
                if room == 0:
                    break
        self.project("export", ["FROM scratch"] + [f"COPY {layer} /{layer}" for layer in range(4)])
        port = free_port()
        (self.work / "registry.yml").write_text(
            f"version: 0.1\nstorage: {{filesystem: {{rootdirectory: {self.work}/registry}}}}\n"
            f"http: {{addr: '127.0.0.1:{port}'}}\n")
        with self.process(["docker-registry", "serve", self.work / "registry.yml"]):
            for round in self.rounds():
                for name in "OCI archive", "push":
                    # New daemons for each, because a node reuses what it has compressed.
                    with self.daemons() as sides:
                        for layer in range(4):
                            (folder / f"{layer}/new").write_text(str(uuid.uuid4()))
                        for daemons in sides:
                            self.build(daemons[0], folder)
                        self.measure(f"256 MB in 4 layers, {name}", 0.5, lambda side: self.build(
                            sides[side][0], folder, "--output",
                            f"type=image,name=127.0.0.1:{port}/side{side},push=true,registry.insecure=true"
                            if name == "push" else f"type=oci,dest={self.work}/image{side}.tar"))
                        if round == 0 and name == "push":
                            self.compare(sides, folder)
        print("archives: {:,} and {:,} bytes".format(*((self.work / f"image{side}.tar").stat().st_size for side in (0, 1))))

    def graph(self):
        """Stages of ten copies each, as a tree."""
        for count in 1_000, 5_000:
            lines = []
            for stage in reversed(range(count // 10)):
                lines.append(f"FROM scratch AS s{stage}")
                for copy in range(stage * 10 + 1, stage * 10 + 11):
                    lines.append(f"COPY --from=s{copy} /{copy * 10 + 1} /{copy}" if copy < count // 10 else f"COPY file /{copy}")
            folder = self.project("graph", lines)
            (folder / "file").write_text("content")
            for round in self.rounds():
                with self.daemons() as sides:
                    self.measure(f"graph of {count:,} copies", 0.4, lambda side: self.build(sides[side][0], folder))
                    if round == 0:
                        self.compare(sides, folder)

    def commits(self):
        """Each commit changes the source, and each fourth one the dependencies, which take most of the work."""
        lines = ["FROM busybox"]
        for name, count in ("dependencies", 900_000_000), ("source", 90_000_000):
            lines += [f"COPY {name} /", f"RUN head -c {count} /dev/zero | md5sum | cat - /{name} > /made-of-{name}"]
        folder = self.project("commits", lines)

        def all_commits(daemons):
            for commit in range(12):
                (folder / "dependencies").write_text(f"{commit // 4}")
                (folder / "source").write_text(f"{commit}")
                self.build(daemons[commit % 3], folder)

        for _ in self.rounds():
            with self.daemons(3) as sides:
                self.measure("12 commits over 3 daemons", 0.4, lambda side: all_commits(sides[side]), busy_goal=0.3)
                self.compare(sides, folder)

    def memory(self):
        def megabytes(daemon, field):
            return int(Path(f"/proc/{daemon[1]}/status").read_text().split(field + ":")[1].split()[0]) / 1000

        folders = [self.project(f"client{number}", ["FROM busybox"] + [f"RUN true {number} {step}" for step in range(5)])
                   for number in range(16)]
        for _ in self.rounds():
            with self.daemons() as sides, ThreadPoolExecutor(16) as clients:
                time.sleep(IDLE_SECONDS)
                for side, (daemon,) in enumerate(sides):
                    self.figures["memory idle, MB", "48 MB"][side].append(megabytes(daemon, "VmRSS"))
                    list(clients.map(lambda folder: self.build(daemon, folder), folders))
                    self.figures["memory under 16 clients, MB", "80 MB"][side].append(megabytes(daemon, "VmHWM"))

    def report(self):
        for (name, goal), sides in self.figures.items():
            ours, theirs = map(statistics.median, sides)
            print(f"{name:38} {ours:9.3f} {theirs:9.3f} {ours / theirs:6.2f}  {goal}", flush=True)
        self.figures.clear()


def main():
    rows = ["steps", "context", "export", "graph", "commits", "memory"]
    parser = argparse.ArgumentParser(prog="scripts/bench daemon", description=__doc__)
    parser.add_argument("--against", required=True, metavar="COMMAND")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each daemon (default: 5)")
    parser.add_argument("--buildctl", default="buildctl")
    parser.add_argument("rows", nargs="*", metavar="ROW", help=", ".join(rows) + " (all)")
    options = parser.parse_args()
    if set(options.rows) - set(rows):
        parser.error("the rows are " + ", ".join(rows))
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    with tempfile.TemporaryDirectory(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp")) as work:
        bench = Bench(options, Path(work))
        print(f"{'work, seconds':38} PeerBuild     other  ratio  goal")
        for row in options.rows or rows:
            getattr(bench, row)()
            bench.report()


if __name__ == "__main__":
    main()
