"""Compares jobs with cache mounts with a pool of buildkitd: scripts/bench mounts [OPTION]... [ROW]...

  locked  jobs with the two locked mounts that Docker's manual recommends for apt
  shared  jobs that rewrite one file in a shared mount
  private  jobs with a private mount
  none  jobs without a mount
  commits  60 commits of four projects that use apt, Go, Cargo and uv, with a mirror at 20 Mbit/s
  large  one node with a large mount: the row cache-mount of `scripts/bench ci`, whose inputs it shares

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

from ci import OURS, THEIRS, Bench, Kind, option_parser, print_header, push_flags
from daemon import run
from images import push_layout
from inputs import make_inputs
from mount_projects import PROJECTS, SERVER, Mirror, commit, make_projects

JOBS = 8
COMMIT_MACHINES, COMMITS_PER_REPLACEMENT = 4, 10
LASTING = "lasting"
CPU_HIERARCHY = Path("/sys/fs/cgroup/cpu")
PERIOD_MICROSECONDS = 50_000
# The work takes the same CPU time on every host.
WORK = "{ (ulimit -t 2; while :; do :; done) || true; }"
# The mounts of a row's step, and its write to them.
ROWS = {"locked": (["/var/cache/apt,sharing=locked", "/var/lib/apt,sharing=locked"], "echo >/var/cache/apt/$JOB.deb"),
        "shared": (["/db"], "echo $JOB >>/db/journal"),
        "private": (["/target,sharing=private"], "echo >/target/$JOB"),
        "none": ([], "true")}
ALL_ROWS = [*ROWS, "commits", "large"]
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

    def launcher(self, stack, side, root, key):
        group = CPU_HIERARCHY / f"peerbuild-bench-{os.getpid()}-{root.name}"
        group.mkdir()
        stack.callback(run, "find", group, "-depth", "-type", "d", "-delete")
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
        (group / "cpu.cfs_quota_us").write_text(str(int(self.cpus * PERIOD_MICROSECONDS)))
        return ["sh", "-ec", ENTER_MACHINE, group]

    def run_jobs(self, daemons):
        with ThreadPoolExecutor(JOBS) as pool:
            list(pool.map(lambda job: self.build(daemons[job % len(daemons)], "--build-arg", f"JOB={job}"), range(JOBS)))

    def batch(self, daemons, row):
        """Runs the jobs on new mounts, and returns their seconds and the number of repeated starts."""
        self.batches += 1
        mounts, write = ROWS[row]
        flags = " ".join(f"--mount=type=cache,id={self.batches}-{index},target={mount}" for index, mount in enumerate(mounts))
        report = f"""bash -c 'printf "GET /?{self.batches}-$JOB HTTP/1.0\\n\\n" >/dev/tcp/{SERVER}/80'"""
        self.dockerfile(f"FROM {self.base}", "ARG JOB", f"RUN {flags} {report} && {WORK} && {write}")
        began = time.monotonic()
        self.run_jobs(daemons)
        return time.monotonic() - began, sum(path.startswith(f"/?{self.batches}-") for path in self.mirror.paths) - JOBS

    def run_rows(self, rows, machines):
        """Returns the median seconds for each row and side."""
        seconds = {}
        with self.daemons(count=machines) as daemons:
            # A cluster may run all short steps on one node, so only a whole batch gives every node the base image.
            with ThreadPoolExecutor() as pool:
                self.dockerfile(f"FROM {self.base}", "ARG JOB", f"RUN {WORK}")
                list(pool.map(lambda side: self.run_jobs(daemons[side]), self.sides))
            for row in rows:
                kinds = [Kind(f"{row}, {machines} machines, s", 1.0 if machines > 1 else None),
                         Kind("... repeated starts", figure_max=0)]
                for _ in self.rounds(0):
                    self.measure(kinds, lambda side: self.batch(daemons[side], row))
                seconds[row] = {side: statistics.median(self.figures[kinds[0]][side]) for side in self.sides}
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


def write_chart(path, seconds):
    """Draws the jobs per minute for each number of machines, as one panel for each row."""
    from matplotlib import pyplot
    sizes = sorted(seconds)
    rows = list(seconds[sizes[0]])
    figure, panels = pyplot.subplots(1, len(rows), sharey=True, squeeze=False, figsize=(2.5 * len(rows), 3), layout="constrained")
    for row, panel in zip(rows, panels[0]):
        for side, label, style in (OURS, "PeerBuild cluster", "o-"), (THEIRS, "Pool of buildkitd", "s--"):
            panel.plot(sizes, [60 * JOBS / seconds[size][row][side] for size in sizes], style, label=label)
        panel.set(title="no mount" if row == "none" else f"sharing={row}", xlabel="Machines", xticks=sizes)
    panels[0][0].set(ylabel="Jobs per minute", ylim=0)
    panels[0][0].legend(loc="lower right", fontsize="small")
    figure.savefig(path, dpi=100)


def main():
    parser = option_parser("mounts", __doc__, ALL_ROWS, rounds=3, needs_repository=False)
    parser.add_argument("--machines", type=int, nargs="+", default=[1, 2, 4], help="the sizes for jobs (default: 1 2 4)")
    parser.add_argument("--commits", type=int, default=60, help="the number of commits (default: %(default)s)")
    parser.add_argument("--chart", metavar="FILE", help="draw the throughput of jobs; needs matplotlib")
    parser.add_argument("--verbose", action="store_true", help="print the figures and the log of each commit")
    parser.add_argument("--cpus", type=float, default=0.2, help="the quota of a machine for jobs (default: %(default)s)")
    parser.set_defaults(inputs="/var/tmp/peerbuild-bench-mounts", older=None, rootless=None, peerbuild=os.environ["PEERBUILD_BINARY"])
    options = parser.parse_args()
    if not set(options.rows) <= set(ALL_ROWS) or min(options.rounds, options.commits, *options.machines) < 1:
        parser.error(f"the rows are {', '.join(ALL_ROWS)}; --rounds, --commits and --machines must be at least 1")
    if not (CPU_HIERARCHY / "cpu.cfs_quota_us").exists():
        parser.error(f"{CPU_HIERARCHY} is not a cgroup v1 hierarchy; boot with systemd.unified_cgroup_hierarchy=0")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    ci_inputs = options.inputs.with_name("peerbuild-bench-ci")
    if options.prepare:
        if "large" in options.rows:
            make_inputs(ci_inputs)
        return make_projects(options.inputs)
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, contextlib.ExitStack() as stack:
        bench = MountBench(options, Path(work), stack)
        print_header("", "PeerBuild", "buildkitd", "Ratio", "Target")
        rows = [row for row in options.rows if row in ROWS]
        seconds = {machines: bench.run_rows(rows, machines) for machines in options.machines if rows}
        if "commits" in options.rows:
            bench.run_commits()
    if "large" in options.rows:
        options.inputs = ci_inputs
        with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, contextlib.ExitStack() as stack:
            without_quota = Bench(options, Path(work), stack)
            without_quota.cache_mount()
            without_quota.report()
            bench.missed |= without_quota.missed
    if options.chart and seconds:
        write_chart(options.chart, seconds)
    for row in rows if {1, 4} <= set(seconds) else []:
        speedup = seconds[1][row][OURS] / seconds[4][row][OURS]
        print(f"{row}: four nodes have {speedup:.2f} times the throughput of one; at least 3.3: {'met' if speedup >= 3.3 else 'MISSED'}")
        bench.missed |= speedup < 3.3
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
