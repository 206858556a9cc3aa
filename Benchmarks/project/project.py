"""Compares the builds of an ordinary project with buildkitd: scripts/bench project [OPTION]... [ROW]...

  push  the first build, a new dependency, edits after a restart and a reboot, and four projects at once, with a push
  no-export  the same builds without an export, and the time between steps

On Debian with gcc and Python, the project installs packages with apt and pip from a local server, unpacks 50,000
files, copies 1,350 source files with 8.5 MB and runs a short step. Stock buildx drives one node and one buildkitd with
default settings, each on its own journaled ext4. The sides alternate, and each figure is a median. Bytes and CPU time
include what a daemon does after the build. The command exits with 1 if a target is missed, or if the sides push
different trees.
"""
import contextlib
import os
import shutil
import signal
import sys
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from daemons import OURS, PRINT_CLOCK, Bench, Kind, clock_readings, option_parser, print_header, push_flags, resource_usage
from inputs import OTHER_PROJECTS, PROJECT_PACKAGES, PROJECT_WHEELS, SMALL_WHEELS, copy_sources, make_inputs, make_project
from processes import run, start, wait_for

# Steps cannot reach the loopback addresses of their node.
SERVER = "198.51.100.1"
# A node scans and deduplicates its cache three seconds after its last work.
IDLE_SECONDS = 4
# They have the time of the build, or inode numbers.
VOLATILE = ("var/log/", "var/cache/", "tmp/")


class ProjectBench(Bench):
    images = {"base": "project/base"}

    def __init__(self, options, work, stack):
        super().__init__(options, work, stack)
        run("ip", "address", "add", SERVER, "dev", "lo")
        start(stack, work / "server.log",
              [sys.executable, "-m", "http.server", "--bind", SERVER, "-d", self.inputs / "project/served", 80],
              "curl", SERVER)
        self.running = {}

    def tree(self, name):
        return {path: entry for path, entry in super().tree(name).items() if not path.startswith(VOLATILE)}

    @contextlib.contextmanager
    def empty_daemons(self):
        with tempfile.TemporaryDirectory(dir=self.work) as folder, contextlib.ExitStack() as self.stack:
            for side in self.sides:
                root = Path(folder, f"{side}-0")
                run("truncate", "--size", "30G", f"{root}.img")
                run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", f"{root}.img")
                self.mount(root)
                self.stack.callback(run, "umount", "--lazy", root)
                self.running[side], = self.start_side(self.stack, side, root.parent, None, 1)
            yield

    def mount(self, root):
        run("mount", "--mkdir", "-o", "loop,noinit_itable", f"{root}.img", root)

    def restart(self, side, reboots):
        """A reboot gives the daemon an empty page cache and another boot id."""
        daemon = self.running[side]
        daemon.process.terminate()
        daemon.process.wait(120)
        if reboots:
            run("umount", daemon.root)
            self.mount(daemon.root)
        if reboots and side == OURS:
            boot = self.work / str(uuid.uuid4())
            boot.write_text(boot.name + "\n")
            run("mount", "--bind", boot, "/proc/sys/kernel/random/boot_id")
            self.stack.callback(run, "umount", "--lazy", "/proc/sys/kernel/random/boot_id")
        self.running[side], = self.start_side(self.stack, side, daemon.root.parent, None, 1)

    def settled(self, side):
        """Waits until a daemon is idle, and returns its CPU seconds and the megabytes written to its disk and in use."""
        daemon = self.running[side]

        def is_idle():
            before = resource_usage([daemon])[0]
            time.sleep(IDLE_SECONDS)
            return resource_usage([daemon])[0] - before < 0.15

        wait_for(is_idle, "the end of the daemon's work")
        return self.usage(side)

    def usage(self, side):
        daemon = self.running[side]
        os.sync()
        device = daemon.root.stat().st_dev
        sectors = int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6])
        return resource_usage([daemon])[0], sectors * 512 / 1e6, shutil.disk_usage(daemon.root).used / 1e6

    def project(self, name="app", packages=PROJECT_PACKAGES, wheels=PROJECT_WHEELS, archive="all"):
        folder = self.work / name
        shutil.rmtree(folder, ignore_errors=True)
        copy_sources(self.inputs, folder, megabytes=8.5)
        (folder / "requirements.txt").write_text("".join(wheel + "\n" for wheel in wheels))
        (folder / "Dockerfile").write_text(f"""FROM {self.base}
RUN echo 'deb [trusted=yes] http://{SERVER}/debs ./' >/etc/apt/sources.list && apt-get update \\
    && apt-get install -y --no-install-recommends {" ".join(packages)} && rm -r /var/lib/apt/lists/*
WORKDIR /app
COPY requirements.txt .
RUN pip install --break-system-packages --no-compile --no-cache-dir --no-deps --no-index --trusted-host {SERVER} \\
    --find-links http://{SERVER}/wheels/ -r requirements.txt && {PRINT_CLOCK}
RUN {PRINT_CLOCK} && mkdir /modules && curl -sS {SERVER}/{archive}.tar | tar -xC /modules && {PRINT_CLOCK}
RUN {PRINT_CLOCK}
COPY . .
RUN find . -type f | wc -l >/count
""")
        return folder

    def edit(self, folder, number):
        with open(sorted(folder.rglob("*.go"))[number * 37], "a") as file:
            file.write(f"// {number}\n")

    def add_dependency(self, folder, number):
        with open(folder / "requirements.txt", "a") as file:
            file.write(SMALL_WHEELS[number] + "\n")

    def build_all(self, side, folders, pushes=True):
        """Builds projects at once, and returns the seconds and the progress output of the first."""
        def build(folder):
            flags = push_flags(f"{side}/{folder.name}") if pushes else ["--output", "type=cacheonly"]
            return self.build(self.running[side], *flags, "--file", folder / "Dockerfile", context=folder)

        began = time.monotonic()
        with ThreadPoolExecutor() as pool:
            logs = list(pool.map(build, folders))
        return time.monotonic() - began, logs[0]

    def with_costs(self, side, folders, pushes=True):
        before = self.usage(side)
        seconds, _ = self.build_all(side, folders, pushes)
        cpu, written, used = self.settled(side)
        return seconds, cpu - before[0], written - before[1], used

    def other_projects(self):
        return [self.project(f"other{number}", ["curl", package], [wheel], number)
                for number, (package, wheel) in enumerate(OTHER_PROJECTS)]

    def push(self):
        def after_restart(side):
            self.restart(side, reboots)
            return self.with_costs(side, [folder])

        for number, _ in self.rounds(0):
            folder = self.project()
            with self.empty_daemons():
                self.measure([Kind("First build, with push, s", 0.6), Kind("... CPU time of the daemon, s"),
                              Kind("... written, MB", 1.1), Kind("... disk usage, MB", 1.05)],
                             lambda side: self.with_costs(side, [folder]))
                self.add_dependency(folder, 0)
                self.measure([Kind("A dependency is added, s", 0.65), Kind("... its CPU time, s")],
                             lambda side: self.with_costs(side, [folder]))
                for reboots, kind in enumerate([Kind("An edit after a restart, s", 0.8), Kind("... a reboot, s", 1.0)]):
                    self.edit(folder, reboots)
                    self.measure([kind], after_restart)
                others = self.other_projects()
                self.measure([Kind("Four projects at once, s", 0.7)], lambda side: self.with_costs(side, others))
            if number == 0:
                for name in "app", "other0":
                    self.compare(name)

    def no_export(self):
        def with_gaps(side):
            seconds, log = self.build_all(side, [folder], pushes=False)
            self.settled(side)
            clock = clock_readings(log)
            return seconds, clock[1] - clock[0], clock[3] - clock[2]

        for _ in self.rounds(0):
            folder = self.project()
            with self.empty_daemons():
                self.measure([Kind("First build, without an export, s", 1.0), Kind("... from pip to the next step, s", 0.3),
                              Kind("... from 50,000 files to the next step, s", 0.3)], with_gaps)
                self.add_dependency(folder, 0)
                self.measure([Kind("A dependency is added, without an export, s", 1.0)], with_gaps)
                others = self.other_projects()
                self.measure([Kind("Four projects at once, without an export, s", 1.0)],
                             lambda side: self.with_costs(side, others, pushes=False))



ROWS = {"push": ProjectBench.push, "no-export": ProjectBench.no_export}


def main():
    parser = option_parser("project", __doc__, ROWS, rounds=3, needs_repository=False)
    parser.set_defaults(older=None, peerbuild=os.environ["PEERBUILD_BINARY"])
    options = parser.parse_args()
    if not set(options.rows) <= set(ROWS) or options.rounds < 1:
        parser.error(f"the rows are {', '.join(ROWS)}; --rounds must be at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.prepare:
        make_inputs(options.inputs)
        return make_project(options.inputs)
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, contextlib.ExitStack() as stack:
        bench = ProjectBench(options, Path(work), stack)
        print_header("", "PeerBuild", "buildkitd", "Ratio", "Target")
        for row in options.rows:
            try:
                ROWS[row](bench)
            finally:
                bench.report()
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
