"""Shows how calls and waiting grow with the cluster: scripts/bench peer-calls [OPTION]...

For each size, empty nodes start together and run small builds of five kinds, each at a random node. Then one build of
each kind runs with and without a frozen node that has run nothing, and a node leaves. The table has one column per
size. The command exits with 1 if a build fails, a step runs twice, a node is declared dead, or a target is missed.
Times have targets only up to 30 nodes, because more overload one machine. Needs root and docker-registry.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import http.server
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from processes import SCRIPTS, run

# The share of the builds of each kind.
KINDS = {"plain": 0.5, "mount": 0.2, "saved": 0.1, "scope": 0.1, "no-cache": 0.1}
REGISTRY, COUNTER, FIRST_PEER_PORT = "127.0.0.1:5000", ("127.0.0.1", 5001), 7000
LIBRARIES = 5
TIMED_NODES_MAX = 30
READS = "... `replicatedMaps` calls, with which every build begins"
# Background work that an event starts has ended after these times: cache maps resize, build records are repaired.
START_SECONDS, BUILD_SECONDS, REPAIR_SECONDS = 20, 2, 65


class StepCounter(http.server.BaseHTTPRequestHandler):
    """Every step downloads its own name, so executions are counted without the nodes."""
    runs = collections.Counter()
    lock = threading.Lock()

    def do_GET(self):
        with self.lock:
            self.runs[self.path[1:]] += 1
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path[1:].encode())

    def log_message(self, *_):
        pass


def in_parallel(function, items, at_once):
    with concurrent.futures.ThreadPoolExecutor(at_once) as pool:
        return list(pool.map(function, items))


def ordered(calls):
    return ", ".join(f"{service} {count:.1f}" for service, count in calls.most_common() if count >= 0.05)


class Cluster:
    def __init__(self, options, work, size):
        self.options, self.work, self.size = options, work, size
        self.processes, self.problems, self.cells = {}, [], {}
        self.random = random.Random(1)

    def command(self, name, node):
        return [self.options.peerbuild, name, "-H", f"unix://{self.work}/n{node}.sock"]

    def start(self, node):
        with open(self.work / f"n{node}.log", "w") as log:
            self.processes[node] = subprocess.Popen(
                [self.options.peerbuild, "node", "--name", f"n{node}", "--root", self.work / f"n{node}",
                 "--addr", f"unix://{self.work}/n{node}.sock", "--bind", f"127.0.0.1:{FIRST_PEER_PORT + node}",
                 "--cluster-key-file", self.work.parent / "key", "--slots", "1", "--drain-timeout", "0s",
                 "--network-mode", "host", "--http", "off"] + ["--join", f"127.0.0.1:{FIRST_PEER_PORT}"] * (node > 0),
                stdout=log, stderr=log)

    def stop(self, *nodes):
        processes = [self.processes.pop(node) for node in nodes]
        for process in processes:
            process.send_signal(signal.SIGCONT)
            process.terminate()
        for process in processes:
            try:
                process.wait(60)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def status(self, node):
        result = subprocess.run(self.command("status", node) + ["--format", "json"], capture_output=True)
        return json.loads(result.stdout) if result.returncode == 0 else None

    def wait_for_members(self):
        deadline = time.monotonic() + 60 + 2 * self.size
        for node in self.processes:
            while sum(member["state"] == "alive" for member in (self.status(node) or {}).get("members", [])) \
                    != len(self.processes):
                if time.monotonic() > deadline:
                    sys.exit(f"n{node} does not see all members:\n" + (self.work / f"n{node}.log").read_text()[-2000:])
                time.sleep(0.2)

    def calls(self):
        """Returns the calls that the running nodes have made, by service, and the mean number of their links."""
        calls, links = collections.Counter(), 0
        for status in in_parallel(self.status, list(self.processes), 2):
            if status is None:
                sys.exit("a node does not answer `peerbuild status`")
            links += len(status["links"])
            for service, counters in status["counters"]["links"].get("services", {}).items():
                # `status` itself makes these.
                if service != "scopeUsage":
                    calls[service] += counters["streamsOpened"]
        return calls, links / len(self.processes)

    def calls_of(self, what, count, work, seconds):
        """Returns the calls of `work` and of the following seconds, divided by `count`."""
        before = self.calls()[0] if self.processes else collections.Counter()
        work()
        time.sleep(seconds)
        after, links = self.calls()
        calls = collections.Counter({service: number / count for service, number in (after - before).items()})
        print(f"{self.size} nodes, {what}: {ordered(calls) or 'no calls'}; {links:.1f} links per node", flush=True)
        return calls

    def build(self, kind, number, library, node):
        """Returns the seconds that a build takes, and checks its output."""
        name = f"{self.size}-{kind}-{number}"
        directory = self.work / name
        directory.mkdir()
        fetch = "wget -qO /{0} http://{2}:{3}/{1}".format
        lines = [f"FROM {REGISTRY}/base AS build"]
        if kind != "no-cache":
            lines.append("RUN " + fetch("library", f"{self.size}-library{library}", *COUNTER))
        lines += ["RUN " + "--mount=type=cache,target=/cache " * (kind == "mount") + fetch("name", name, *COUNTER)
                  + f" && mkdir -p /cache && touch /cache/{name} && ls /cache >/files",
                  "FROM scratch", "COPY --from=build /name /files /"]
        (directory / "Dockerfile").write_text("\n".join(lines) + "\n")
        flags = {"saved": ["--save", "-t", f"app:{number}"], "scope": ["--scope", f"team/job-{number}"],
                 "no-cache": ["--no-cache"]}.get(kind, [])
        began = time.monotonic()
        result = subprocess.run(
            ["timeout", "180", *self.command("build", node), "--progress", "plain", *flags,
             "-o", f"type=local,dest={directory}/out", directory], capture_output=True, text=True)
        seconds = time.monotonic() - began
        if result.returncode != 0:
            self.problems.append(f"{name} failed at n{node}: {result.stderr[-500:]}")
        elif (directory / "out/name").read_text() != name or name not in (directory / "out/files").read_text().split():
            self.problems.append(f"{name} at n{node} has wrong files")
        return seconds

    def record(self, row, value, limit=None):
        self.cells[row] = value
        if limit is not None and value > limit:
            self.problems.append(f"{row}: {value:.1f} at {self.size} nodes; the target is {limit:.1f}")

    def start_together(self):
        for node in range(self.size):
            self.start(node)
        self.wait_for_members()

    def measure_builds(self, smallest):
        run(*self.command("build", 0), "--progress", "quiet", "--build-context",
            f"base=oci-layout://{self.work.parent}/base:latest", "-o", f"type=image,name={REGISTRY}/base,push=true",
            self.work.parent / "push")
        for kind, share in KINDS.items():
            plans = [(kind, number, self.random.randrange(LIBRARIES), self.random.randrange(self.size))
                     for number in range(max(1, round(share * self.options.builds)))]
            calls = self.calls_of(
                f"calls of a build of the kind {kind}", len(plans),
                lambda: in_parallel(lambda plan: self.build(*plan), plans, self.options.clients), BUILD_SECONDS)
            row = f"calls of a build: {kind}"
            self.record(row, calls.total(), 1.5 * smallest[row] if smallest and kind in ("saved", "scope") else None)
            if kind == "mount":
                self.record("... `mountBranches` calls", calls["mountBranches"])
            if kind == "plain":
                self.record(READS, calls["replicatedMaps"])
            if kind == "no-cache":
                self.record("... `mapWrites` calls, for its invalidations", calls["mapWrites"], self.size)
                self.record("... all nodes' anti-entropy meanwhile", calls["replicatedMaps"] - self.cells[READS])

    def measure_freezes(self):
        """Freezes a cordoned node just before each build, because one that is already suspect is avoided more easily."""
        bystander, is_timed = self.size, self.size <= TIMED_NODES_MAX
        self.start(bystander)
        self.wait_for_members()
        run(*self.command("cordon", bystander), f"n{bystander}")
        for kind in KINDS:
            usual = self.build(kind, "usual", 0, 0)
            with self.frozen(bystander):
                frozen = self.build(kind, "frozen", 0, 0)
            self.record(f"seconds of a build: {kind}", usual)
            self.record(f"... beside a frozen node: {kind}", frozen, usual + 1 if is_timed else None)
        for command in ["du"], ["history", "ls"], ["status"]:
            with self.frozen(bystander):
                began = time.monotonic()
                subprocess.run([self.options.peerbuild, *command, *self.command("", 0)[2:]], capture_output=True)
                seconds = time.monotonic() - began
            self.record(f"seconds of `{' '.join(command)}` beside a frozen node", seconds, 3 if is_timed else None)
        self.stop(bystander)

    @contextlib.contextmanager
    def frozen(self, node):
        self.processes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.processes[node].send_signal(signal.SIGCONT)
        self.wait_for_members()

    def measure(self, smallest):
        """Fills `cells`; `smallest` are those of the smallest cluster."""
        start = self.calls_of("calls of the start per node", self.size, self.start_together, START_SECONDS)
        self.record("calls per node when all start together", start.total(), 40)
        self.measure_builds(smallest)
        self.measure_freezes()
        self.stop(self.size - 1)
        repair = self.calls_of("calls per node after a node has left", self.size - 1, lambda: None, REPAIR_SECONDS)
        self.record("`history` calls per node after a node has left", repair["history"])
        self.record("links per idle node", self.calls()[1])
        twice = [name for name, count in StepCounter.runs.items() if count > 1 and name.startswith(f"{self.size}-")]
        self.record("steps that ran twice", len(twice), 0)
        self.problems += [f"{name} ran {StepCounter.runs[name]} times" for name in twice]
        logs = [path.read_text(errors="replace") for path in self.work.glob("n*.log")]
        self.record("nodes that logged a death", sum("member died" in log for log in logs), 0)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
                                     prog="scripts/bench peer-calls")
    parser.add_argument("--nodes", type=int, nargs="+", default=[10, 30, 100], help="sizes (default: 10 30 100)")
    parser.add_argument("--builds", type=int, default=300, help="builds for each size (default: 300)")
    parser.add_argument("--clients", type=int, default=6, help="builds at the same time (default: 6)")
    options = parser.parse_args()
    if min(options.nodes) < 3:
        parser.error("--nodes must be at least 3")
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    clusters = []
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp"))))
        run(SCRIPTS / "make-base-image", work / "base")
        (work / "push").mkdir()
        (work / "push/Dockerfile").write_text("FROM base\n")
        (work / "key").touch(0o600)
        (work / "key").write_bytes(subprocess.check_output([options.peerbuild, "keygen"]))
        (work / "registry.yml").write_text(json.dumps(
            {"version": 0.1, "storage": {"filesystem": {"rootdirectory": f"{work}/registry"}}, "http": {"addr": REGISTRY}}))
        registry = stack.enter_context(subprocess.Popen(
            ["docker-registry", "serve", work / "registry.yml"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(registry.terminate)
        threading.Thread(target=http.server.ThreadingHTTPServer(COUNTER, StepCounter).serve_forever, daemon=True).start()
        for size in sorted(set(options.nodes)):
            with tempfile.TemporaryDirectory(dir=work) as directory:
                cluster = Cluster(options, Path(directory), size)
                try:
                    cluster.measure(clusters[0].cells if clusters else None)
                finally:
                    cluster.stop(*cluster.processes)
                clusters.append(cluster)
    print("\n| |" + "".join(f" {cluster.size} nodes |" for cluster in clusters) + "\n" + "| --- " * (len(clusters) + 1) + "|")
    for row in clusters[0].cells:
        print(f"| {row} |" + "".join(f" {cluster.cells[row]:.1f} |" for cluster in clusters))
    problems = [problem for cluster in clusters for problem in cluster.problems]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
