"""Compares jobs with cache mounts with a pool of buildkitd: scripts/bench mounts [OPTION]... [ROW]...

  locked  jobs with the two locked mounts that Docker's manual recommends for apt
  shared  jobs that rewrite one file in a shared mount
  private  jobs with a private mount
  none  jobs without a mount

Stock buildx sends eight jobs at once, in turn, to a cluster and to as many separate buildkitd. Each job has one step of
two CPU seconds. A machine is a cgroup with a CPU quota, which limits a daemon and its steps; this needs cgroup v1. The
mounts start empty and the base image is unpacked. The sides alternate, and each figure is a median. The command exits
with 1 if a target is missed.
"""
import contextlib
import os
import signal
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ci import OURS, Bench, Kind, option_parser, print_header
from daemon import run
from images import start
from inputs import make_inputs

JOBS = 8
CPU_HIERARCHY = Path("/sys/fs/cgroup/cpu")
PERIOD_MICROSECONDS = 50_000
# Steps cannot reach the loopback addresses of their node.
SERVER = "198.51.100.1"
# The work takes the same CPU time on every host.
WORK = "{ (ulimit -t 2; while :; do :; done) || true; }"
# The mounts of a row's step, and its write to them.
ROWS = {"locked": (["/var/cache/apt,sharing=locked", "/var/lib/apt,sharing=locked"], "echo >/var/cache/apt/$JOB.deb"),
        "shared": (["/db"], "echo $JOB >>/db/journal"),
        "private": (["/target,sharing=private"], "echo >/target/$JOB"),
        "none": ([], "true")}
# Without a cgroup namespace, a daemon would put its steps outside the quota.
ENTER_MACHINE = """
echo $$ >"$0/cgroup.procs"
exec unshare --cgroup --mount sh -ec '
    hierarchies=$(awk "\\$3 == \\"cgroup\\" { print \\$2, \\$4 }" /proc/mounts)
    echo "$hierarchies" | while read -r path options; do umount "$path"; mount -t cgroup -o "$options" cgroup "$path"; done
    exec "$@"' sh "$@"
"""


class MountBench(Bench):
    images = {"base": "debian"}

    def __init__(self, options, work, stack):
        super().__init__(options, work, stack)
        run("ip", "address", "add", SERVER, "dev", "lo")
        (work / "served").mkdir()
        start(stack, work / "server.log", [sys.executable, "-um", "http.server", "--bind", SERVER, "-d", work / "served", 80],
              "curl", SERVER)
        self.batches = 0

    def launcher(self, stack, side, root, key):
        group = CPU_HIERARCHY / f"peerbuild-bench-{os.getpid()}-{root.name}"
        group.mkdir()
        stack.callback(run, "find", group, "-depth", "-type", "d", "-delete")
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
        (group / "cpu.cfs_quota_us").write_text(str(int(self.options.cpus * PERIOD_MICROSECONDS)))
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
        return time.monotonic() - began, (self.work / "server.log").read_text().count(f"GET /?{self.batches}-") - JOBS

    def run_rows(self, machines):
        """Returns the cluster's median seconds for each row."""
        seconds = {}
        with self.daemons(count=machines) as daemons:
            # A cluster may run all short steps on one node, so only a whole batch gives every node the base image.
            with ThreadPoolExecutor() as pool:
                self.dockerfile(f"FROM {self.base}", "ARG JOB", f"RUN {WORK}")
                list(pool.map(lambda side: self.run_jobs(daemons[side]), self.sides))
            for row in self.options.rows:
                kinds = [Kind(f"{row}, {machines} machines, s", 1.0 if machines > 1 else None),
                         Kind("... repeated starts", figure_max=0)]
                for _ in self.rounds(0):
                    self.measure(kinds, lambda side: self.batch(daemons[side], row))
                seconds[row] = statistics.median(self.figures[kinds[0]][OURS])
                self.report()
        return seconds


def main():
    parser = option_parser("mounts", __doc__, ROWS, rounds=3, needs_repository=False)
    parser.add_argument("--machines", type=int, nargs="+", default=[1, 4], help="the sizes to measure (default: 1 4)")
    parser.add_argument("--cpus", type=float, default=0.2, help="the quota of a machine (default: %(default)s)")
    parser.set_defaults(older=None, rootless=None, peerbuild=os.environ["PEERBUILD_BINARY"])
    options = parser.parse_args()
    if not set(options.rows) <= set(ROWS) or min(options.rounds, *options.machines) < 1:
        parser.error(f"the rows are {', '.join(ROWS)}; --rounds and --machines must be at least 1")
    if not (CPU_HIERARCHY / "cpu.cfs_quota_us").exists():
        parser.error(f"{CPU_HIERARCHY} is not a cgroup v1 hierarchy; boot with systemd.unified_cgroup_hierarchy=0")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.prepare:
        return make_inputs(options.inputs)
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, contextlib.ExitStack() as stack:
        bench = MountBench(options, Path(work), stack)
        print_header("", "PeerBuild", "buildkitd", "Ratio", "Target")
        seconds = {machines: bench.run_rows(machines) for machines in options.machines}
    for row in options.rows if {1, 4} <= set(seconds) else []:
        speedup = seconds[1][row] / seconds[4][row]
        print(f"{row}: four nodes have {speedup:.2f} times the throughput of one; at least 3.3: {'met' if speedup >= 3.3 else 'MISSED'}")
        bench.missed |= speedup < 3.3
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
