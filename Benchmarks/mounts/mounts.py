"""Compares jobs with cache mounts with a pool of buildkitd: scripts/bench mounts [OPTION]... [ROW]...

  locked  jobs with the two locked mounts that Docker's manual recommends for apt
  commits  60 commits of four projects that use apt, Go, Cargo and uv, with a mirror at 20 Mbit/s

For jobs, stock buildx sends eight jobs at once, in turn, to a cluster and to as many separate buildkitd. Each job has one step of
two CPU seconds. A machine is a cgroup with a CPU quota, which limits a daemon and its steps; this needs cgroup v1. The
mounts start empty and the base image is unpacked.

Commits are built and pushed one at a time, each at a random one of four machines with one CPU. Before every tenth commit,
an empty machine replaces one of them, without a drain. One buildkitd that is never replaced builds the same commits.

The sides alternate, and each figure is a median. The command exits with 1 if a target is missed.
"""
import collections
import contextlib
import os
import random
import re
import shutil
import signal
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from daemons import OURS, THEIRS, Bench, Kind, option_parser, print_header, push_flags
from images import push_layout
from mount_projects import PROJECTS, SERVER, Mirror, commit, make_projects
from processes import run

JOBS = 8
COMMIT_MACHINES, COMMITS_PER_REPLACEMENT = 4, 10
LASTING = "lasting"
CPU_HIERARCHY = Path("/sys/fs/cgroup/cpu")
PERIOD_MICROSECONDS = 50_000
# The work takes the same CPU time on every host.
WORK = "{ (ulimit -t 2; while :; do :; done) || true; }"
LOCKED_MOUNTS = ["/var/cache/apt", "/var/lib/apt"]
ROWS = ["locked", "commits"]
# Without a cgroup namespace, a daemon would put its steps outside the quota.
ENTER_MACHINE = """
echo $$ >"$0/cgroup.procs"
exec unshare --cgroup --mount sh -ec '
    hierarchies=$(awk "\\$3 == \\"cgroup\\" { print \\$2, \\$4 }" /proc/mounts)
    echo "$hierarchies" | while read -r path options; do umount "$path"; mount -t cgroup -o "$options" cgroup "$path"; done
    exec "$@"' sh "$@"
"""


class MountBench(Bench):
    images = {"base": "images/apt"}

    def __init__(self, options, work, stack):
        super().__init__(options, work, stack)
        run("ip", "address", "add", SERVER, "dev", "lo")
        self.mirror = Mirror(self.inputs / "mirror")
        threading.Thread(target=self.mirror.serve_forever, daemon=True).start()
        self.cpus = options.cpus
        self.batches = 0

    def launcher(self, stack, root):
        group = CPU_HIERARCHY / f"peerbuild-bench-{os.getpid()}-{root.name}"
        group.mkdir()
        stack.callback(run, "find", group, "-depth", "-type", "d", "-delete")
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
        (group / "cpu.cfs_quota_us").write_text(str(int(self.cpus * PERIOD_MICROSECONDS)))
        return ["sh", "-ec", ENTER_MACHINE, group]

    def run_jobs(self, daemons):
        with ThreadPoolExecutor(JOBS) as pool:
            list(pool.map(lambda job: self.build(daemons[job % len(daemons)], "--build-arg", f"JOB={job}"), range(JOBS)))

    def batch(self, daemons):
        """Runs the jobs on new mounts, and returns their seconds and the number of repeated starts."""
        self.batches += 1
        flags = " ".join(f"--mount=type=cache,id={self.batches}-{index},target={mount},sharing=locked"
                         for index, mount in enumerate(LOCKED_MOUNTS))
        report = f"""bash -c 'printf "GET /?{self.batches}-$JOB HTTP/1.0\\n\\n" >/dev/tcp/{SERVER}/80'"""
        self.dockerfile(f"FROM {self.base}", "ARG JOB", f"RUN {flags} {report} && {WORK} && echo >/var/cache/apt/$JOB.deb")
        began = time.monotonic()
        self.run_jobs(daemons)
        return time.monotonic() - began, sum(path.startswith(f"/?{self.batches}-") for path in self.mirror.paths) - JOBS

    def run_locked(self, machines):
        """Returns the median seconds of the cluster."""
        with self.daemons(count=machines) as daemons:
            # A cluster may run all short steps on one node, so only a whole batch gives every node the base image.
            with ThreadPoolExecutor() as pool:
                self.dockerfile(f"FROM {self.base}", "ARG JOB", f"RUN {WORK}")
                list(pool.map(lambda side: self.run_jobs(daemons[side]), self.sides))
            kinds = [Kind(f"locked, {machines} machines, s", 1.0 if machines > 1 else None),
                     Kind("... repeated starts", figure_max=0)]
            for _ in self.rounds(0):
                self.measure(kinds, lambda side: self.batch(daemons[side]))
            seconds = statistics.median(self.figures[kinds[0]][OURS])
            self.report()
        return seconds

    def history(self, seed, bases):
        """Builds all commits on each side, and returns its seconds, downloaded packages and compiled units."""
        chance, totals = random.Random(seed), collections.defaultdict(collections.Counter)
        with tempfile.TemporaryDirectory(dir=self.work) as path, contextlib.ExitStack() as stack:
            folder = Path(path)
            shutil.copytree(self.inputs / "sources", folder / "sources")
            daemons = {side: self.start_side(stack, side, folder, None, COMMIT_MACHINES) for side in self.sides}
            daemons[LASTING] = self.start_side(stack, THEIRS, folder, None, 1, suffix=f"-{LASTING}")
            for number in range(self.options.commits):
                if number and number % COMMITS_PER_REPLACEMENT == 0:
                    victim = chance.randrange(COMMIT_MACHINES)
                    for side in self.sides:
                        old = daemons[side].pop(victim).process
                        old.terminate()
                        old.wait()
                        daemons[side] = self.start_side(stack, side, folder, None, COMMIT_MACHINES, daemons[side], f"-{number}")
                name, machine = list(PROJECTS)[number % len(PROJECTS)], chance.randrange(COMMIT_MACHINES)
                commit(name, number // len(PROJECTS), folder / "sources" / name)
                self.dockerfile(f"FROM {bases[name]}", PROJECTS[name][2])
                for side in chance.sample(list(daemons), len(daemons)):
                    sent, began = len(self.mirror.packages), time.monotonic()
                    log = self.build(daemons[side][machine % len(daemons[side])], *push_flags(f"{side}/{seed}/{name}"),
                                     context=folder / "sources" / name)
                    figures = {"seconds": time.monotonic() - began, "packages": len(self.mirror.packages) - sent,
                               "units": len(re.findall(r"^#\d+ [\d.]+ +Compiling (?!go: )", log, re.M))}
                    totals[side].update(figures)
                    if self.options.verbose:
                        print(number, name, side, machine, figures, log, file=sys.stderr, flush=True)
        return totals

    def run_commits(self):
        self.cpus = 1
        bases = {name: push_layout(self.inputs / "images" / name, f"base-{name}") for name in PROJECTS}
        lines = [(Kind("commits, against the pool, s", 0.5), "seconds", THEIRS),
                 (Kind("... against one lasting daemon, s"), "seconds", LASTING),
                 (Kind("... packages downloaded", 1.5), "packages", LASTING),
                 (Kind("... units compiled", 1.5), "units", LASTING)]
        for seed, _ in self.rounds(0):
            totals = self.history(seed, bases)
            for kind, figure, control in lines:
                self.figures[kind][OURS].append(totals[OURS][figure])
                self.figures[kind][THEIRS].append(totals[control][figure])
        self.report()


def main():
    parser = option_parser("mounts", __doc__, ROWS, rounds=3, needs_repository=False)
    parser.add_argument("--machines", type=int, nargs="+", default=[1, 2, 4], help="the sizes for jobs (default: 1 2 4)")
    parser.add_argument("--commits", type=int, default=60, help="the number of commits (default: %(default)s)")
    parser.add_argument("--verbose", action="store_true", help="print the figures and the log of each commit")
    parser.add_argument("--cpus", type=float, default=0.2, help="the quota of a machine for jobs (default: %(default)s)")
    parser.set_defaults(inputs="/var/tmp/peerbuild-bench-mounts", older=None, peerbuild=os.environ["PEERBUILD_BINARY"])
    options = parser.parse_args()
    if not set(options.rows) <= set(ROWS) or min(options.rounds, options.commits, *options.machines) < 1:
        parser.error(f"the rows are {', '.join(ROWS)}; --rounds, --commits and --machines must be at least 1")
    if not (CPU_HIERARCHY / "cpu.cfs_quota_us").exists():
        parser.error(f"{CPU_HIERARCHY} is not a cgroup v1 hierarchy; boot with systemd.unified_cgroup_hierarchy=0")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.prepare:
        return make_projects(options.inputs)
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, contextlib.ExitStack() as stack:
        bench = MountBench(options, Path(work), stack)
        print_header("", "PeerBuild", "buildkitd", "Ratio", "Target")
        seconds = {machines: bench.run_locked(machines) for machines in options.machines if "locked" in options.rows}
        if "commits" in options.rows:
            bench.run_commits()
    if {1, 4} <= set(seconds):
        speedup = seconds[1] / seconds[4]
        print(f"locked: four nodes have {speedup:.2f} times the throughput of one; at least 3.3: {'met' if speedup >= 3.3 else 'MISSED'}")
        bench.missed |= speedup < 3.3
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
