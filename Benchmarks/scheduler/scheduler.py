"""Compares two nodes on a slow link with one node: scripts/bench scheduler [OPTION]...

Each build has two new branches on a base image. Each node has one slot, and the second node starts with an empty cache.
Two nodes may take at most 1.1 times as long as one, plus 0.3 s. They must also gain 80 % of what is possible, which is
the length of a branch minus the measured time that the base takes to reach the second node. A possible gain within
the first target's tolerance does not count. The command exits with 1 if a target is missed. Needs root, ip and tc.
"""
import argparse
import contextlib
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

from images import BASE_SHARES, make_base
from link import ADDRESSES, Link
from processes import SCRIPTS, run, wait_for


class Bench:
    def __init__(self, options, work, stack):
        self.options, self.work, self.link = options, work, Link(work, stack)
        self.missed = False
        run(SCRIPTS / "make-base-image", work / "busybox")
        (work / "project").mkdir()
        (work / "key").touch(0o600)
        (work / "key").write_bytes(subprocess.check_output([options.peerbuild, "keygen"]))

    def command(self, name, node="home"):
        return [self.options.peerbuild, name, "-H", f"unix://{self.work}/{node}.sock"]

    @contextlib.contextmanager
    def node(self, name):
        """Runs a node with an empty cache; the peer joins the home node."""
        with tempfile.TemporaryDirectory(dir=self.work) as root, open(self.work / "nodes.log", "a") as log:
            command = [*self.link.enter[name], self.options.peerbuild, "node", "--name", name, "--root", root,
                       "--addr", f"unix://{self.work}/{name}.sock", "--bind", f"{ADDRESSES[name]}:7946",
                       "--cluster-key-file", self.work / "key", "--slots", "1", "--drain-timeout", "0s",
                       "--label", f"bench={name}"] + ["--join", f"{ADDRESSES['home']}:7946"] * (name == "peer")
            process = subprocess.Popen(command, stdout=log, stderr=log)
            try:
                for node in {name, "home"}:
                    status = self.command("status", node) + ["--format", "json"]
                    wait_for(lambda: subprocess.run(status, capture_output=True).stdout.count(b'"alive"')
                             >= 1 + (name == "peer"), f"the start of the node {name}")
                yield
            finally:
                process.terminate()
                process.wait()

    def build(self, base, lines, *flags, timeout=600):
        """Returns the seconds that a build at the node takes, or infinity after the timeout."""
        lines = ["FROM large AS base", "COPY --from=busybox /bin /bin"] + lines
        (self.work / "project/Dockerfile").write_text("\n".join(lines) + "\n")
        command = self.command("build") + [
            "--progress", "plain", "--build-context", f"large=oci-layout://{base}",
            "--build-context", f"busybox=oci-layout://{self.work}/busybox:latest", *flags, self.work / "project"]
        os.sync()
        began = time.monotonic()
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=timeout)
        except subprocess.TimeoutExpired:
            return float("inf")
        if done.returncode:
            sys.exit(f"bench: a build failed:\n{done.stderr[-2000:]}")
        return time.monotonic() - began

    def branches(self, base, seconds):
        lines = []
        for name in "left", "right":
            lines += [f"FROM base AS {name}", f"RUN sleep {seconds}; echo {uuid.uuid4()} > /{name}"]
        return self.build(base, lines + ["FROM scratch", "COPY --from=left /left /", "COPY --from=right /right /"])

    def transfer(self, base):
        """Returns the seconds that a step takes longer at a cold peer than at a warm one."""
        def step():
            return self.build(base, [f"RUN true {uuid.uuid4()}"], "--constraint", "bench=peer",
                              timeout=max(self.options.seconds) + 1)

        with self.node("peer"):
            cold = step()
            return cold if cold == float("inf") else cold - step()

    def median(self, measure):
        return statistics.median(measure() for _ in range(self.options.rounds))

    def rows(self, base, megabytes):
        def with_peer():
            with self.node("peer"):
                return self.branches(base, seconds)

        options = self.options
        with self.node("home"):
            self.branches(base, 0)
            alone = {seconds: self.median(lambda: self.branches(base, seconds)) for seconds in options.seconds}
            for megabits, delay in itertools.product(options.megabits, options.delays):
                self.link.shape(megabits, delay)
                transfer = self.median(lambda: self.transfer(base))
                for seconds, one in alone.items():
                    two, tolerance, possible = self.median(with_peer), 0.1 * one + 0.3, max(0, seconds - transfer)
                    is_met = two <= one + tolerance and (possible <= tolerance or one - two >= 0.8 * possible)
                    self.missed |= not is_met
                    print(f"| {seconds:g} s | {megabytes} MB | {megabits} Mbit/s | {delay} ms | {one:.2f} s "
                          f"| {two:.2f} s | {possible:.2f} s | {'met' if is_met else 'missed'} |", flush=True)


def main():
    parser = argparse.ArgumentParser(
        prog="scripts/bench scheduler", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, kind, default, text in [
            ("seconds", float, [0.2, 4, 15], "lengths of a branch"),
            ("megabytes", int, [160, 1000], "sizes of the base"),
            ("megabits", int, [50, 400, 10000], "link rates per second"),
            ("delays", int, [1, 20], "round trips in ms")]:
        parser.add_argument(f"--{name}", type=kind, nargs="+", default=default, metavar="N",
                            help=f"{text} (default: {' '.join(map(str, default))})")
    parser.add_argument("--rounds", type=int, default=1, help="each figure is the median of this many (default: 1)")
    parser.add_argument("--inputs", type=Path, metavar="DIR", help="keep the base images here for later runs")
    options = parser.parse_args()
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    if min(options.rounds, *options.seconds, *options.megabytes, *options.megabits, *options.delays) <= 0:
        parser.error("all numbers must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(
            tempfile.TemporaryDirectory(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp"))))
        bench = Bench(options, work, stack)
        print("| Branch | Base | Link | Delay | One node | Two nodes | Possible gain | Targets |")
        print("| --- " * 8 + "|")
        for megabytes in options.megabytes:
            base = (options.inputs or work).resolve() / f"scheduler-{megabytes}"
            if not (base / "index.json").exists():
                make_base(base, megabytes / sum(BASE_SHARES))
            bench.rows(base, megabytes)
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
