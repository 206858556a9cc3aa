"""Compares the work of CI jobs with buildkitd, on real data: scripts/bench ci --repository DIR [OPTION]... [ROW]...

  next-commit  a fresh checkout of the next commit: COPY, RUN and push, at the next node
  between-steps  the time between two steps, after pip install and after 50,000 small files
  layer-size  the size of source-code layers
  disk  the disk usage after 30 commits and 5 similar sets of Python packages, against one buildkitd
  bake  a bake of 40 targets with shared directories
  large  the first push of PyTorch and model weights, and the bytes that a new node receives of them
  memory  the nodes' memory while an image of more than 10 GB is built, moved and pushed; needs 40 GB of disk
  soak  consecutive commits on three nodes with small disks; runs only if named

Stock buildx drives a cluster of three nodes with default settings, and three separate buildkitd. In the first row,
`peerbuild build` then drives a new cluster. The sides alternate, and each figure is a median. The command exits
with 1 if a target is missed, or if the sides push different trees.
"""
import contextlib
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from daemons import (BUILDX, NODES, OURS, OWN_CLIENT, PEER_PORTS, PRINT_CLOCK, THEIRS, Bench, Kind, clock_readings,
                     option_parser, print_header, push_flags, resource_usage, sent_bytes)
from images import REGISTRY, manifest_of
from inputs import TORCH_WHEELS, download, download_weights, make_inputs
from processes import output, run

SOAK_DISK_BYTES = 1 << 30
# The soak test calls a figure flat if it grows by at most this factor.
SOAK_GROWTH_MAX = 1.1


def disk_megabytes(daemons):
    """du fails if garbage collection deletes a directory meanwhile, so it is repeated."""
    for _ in range(5):
        with contextlib.suppress(subprocess.CalledProcessError):
            return sum(int(output("du", "-sx", "-B1", daemon.root).split()[0]) for daemon in daemons) / 1e6
    sys.exit("bench: du failed five times; see its errors above")


def memory_megabytes(process):
    """Resident memory without mapped files, which the kernel can drop."""
    return int(Path(f"/proc/{process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024 / 1e6


def layers_of(name):
    return manifest_of(f"http://{REGISTRY}/v2/{name}", "latest")["layers"]


@contextlib.contextmanager
def link_rate(rate):
    """Limits the rate at which the registry and the nodes' peer links send, over all connections together."""
    run("tc", "qdisc", "add", "dev", "lo", "root", "handle", "1:", "htb")
    run("tc", "class", "add", "dev", "lo", "parent", "1:", "classid", "1:1", "htb", "rate", rate,
        "quantum", "65536", "burst", "1m", "cburst", "1m")
    mask = hex(0x10000 - len(PEER_PORTS))
    for match in [("sport", REGISTRY.split(":")[1], "0xffff"), ("sport", PEER_PORTS[0], mask),
                  ("dport", PEER_PORTS[0], mask)]:
        run("tc", "filter", "add", "dev", "lo", "parent", "1:", "u32", "match", "ip", "protocol", 6, "0xff",
            "match", "ip", *match, "flowid", "1:1")
    yield
    run("tc", "qdisc", "del", "dev", "lo", "root")


class CIBench(Bench):
    def commits(self, count):
        """Returns the last `count` commits of the first-parent history, oldest first."""
        commits = output("git", "-C", self.options.repository, "rev-list", "--first-parent", "--reverse",
                         f"--max-count={count}", "HEAD").decode().split()
        if len(commits) < count:
            sys.exit(f"bench: {self.options.repository} has fewer than {count} commits; fetch more of its history")
        return commits

    @contextlib.contextmanager
    def checkout(self, commit):
        """Checks out a commit in a new directory, as a CI job does."""
        with tempfile.TemporaryDirectory(dir=self.work) as job:
            folder = Path(job, "source")
            run("git", "init", folder)
            run("git", "-C", folder, "fetch", "--depth=1", self.options.repository.as_uri(), commit)
            run("git", "-C", folder, "checkout", "FETCH_HEAD")
            yield folder

    def job_dockerfile(self, base):
        self.dockerfile(f"FROM {base}", "WORKDIR /src", "COPY . .", "RUN find . -type f | wc -l >/count")

    def job(self, daemons, client, commit, node, kinds, is_warm_up):
        with self.checkout(commit) as folder:
            self.measure(kinds, lambda side: self.timed(
                daemons[side][node % NODES], *push_flags(f"{side}/job"), context=folder, client=client), is_warm_up)
        if not is_warm_up:
            self.compare("job")

    def next_commit(self):
        """Every daemon has built an earlier commit before the first measurement."""
        self.job_dockerfile(self.base)
        commits = self.commits(NODES + self.options.rounds)
        for client in BUILDX, OWN_CLIENT:
            kinds = [Kind(f"Fresh checkout of the next commit, {client}, s"), Kind(f"... sent by {client}, MB")]
            with self.daemons() as daemons:
                for number, is_warm_up in self.rounds(NODES):
                    self.job(daemons, client, commits[number], number, kinds, is_warm_up)

    def between_steps(self):
        packages = self.inputs / "packages"

        def gap(side):
            ended, began = clock_readings(self.build(daemons[side][0], context=packages))
            return [began - ended]

        with self.daemons() as daemons:
            for name, command in [
                ("pip install", "pip install --no-index --no-deps --no-compile --target /app /mnt/wheels/*.whl"),
                ("50,000 small files", "mkdir /app && tar -C /app -xf /mnt/small.tar"),
            ]:
                for number, is_warm_up in self.rounds():
                    self.dockerfile(f"FROM {self.base}", f"RUN echo {number} >/round",
                                    f"RUN --mount=target=/mnt {command} && {PRINT_CLOCK}", f"RUN {PRINT_CLOCK}")
                    self.measure([Kind(f"Until the next step after {name}, s", 1.0)], gap, is_warm_up)
                self.push_and_compare(daemons, "steps", packages)

    def layer_size(self):
        def size(side):
            self.build(daemons[side][0], *push_flags(f"{side}/source"), context=folder)
            return [layers_of(f"{side}/source")[-1]["size"] / 1e6]

        self.dockerfile("FROM scratch", "COPY . /src")
        with self.daemons() as daemons:
            for commit in self.commits(self.options.rounds):
                with self.checkout(commit) as folder:
                    self.measure([Kind("Layer of the repository, MB", 1.03)], size)
                self.compare("source")
            folder = self.inputs / "go/src"
            self.measure([Kind("... of Go's sources, MB", 1.03)], size)
            self.compare("source")

    def install_dockerfile(self, wheels, *more):
        self.dockerfile(f"FROM {self.base}", "RUN --mount=target=/mnt cd /mnt && pip install --no-index --no-deps "
                        "--no-compile --target /app " + " ".join(wheel.name for wheel in wheels), *more)

    def disk(self):
        def push(number, name, context):
            for side in self.sides:
                self.build(daemons[side][number % len(daemons[side])], *push_flags(f"{side}/{name}"), context=context)

        folder = self.inputs / "packages/wheels"
        wheels = sorted(folder.iterdir())
        for _ in self.rounds(0):
            with self.daemons() as daemons:
                del daemons[THEIRS][1:]
                self.job_dockerfile(self.base)
                for number, commit in enumerate(self.commits(30)):
                    with self.checkout(commit) as checkout:
                        push(number, "job", checkout)
                for number in range(5):
                    self.install_dockerfile(wheels[:number] + wheels[number + 1:])
                    push(number, "set", folder)
                self.measure([Kind("disk: after 30 commits and 5 sets of packages, MB", 0.35)],
                             lambda side: [disk_megabytes(daemons[side])])
            for name in "job", "set":
                self.compare(name)

    @contextlib.contextmanager
    def new_node(self, side, running):
        """Yields a second daemon, which runs all steps of its cluster."""
        first = running[0]
        with contextlib.ExitStack() as stack:
            stack.callback(shutil.rmtree, first.root.with_name(f"{side}-1"))
            new = self.start_side(stack, side, first.root.parent, None, 2, running)[1]
            if side != THEIRS:
                run(first.peerbuild, "cordon", "-H", first.address, first.root.name)
                stack.callback(run, first.peerbuild, "uncordon", "-H", first.address, first.root.name)
            yield new

    def moved_megabytes(self, daemon, *flags, context):
        before = sent_bytes("peers")
        self.build(daemon, *flags, context=context)
        return (sent_bytes("peers") - before) / 1e6

    def large(self):
        def push(name, compression):
            def measured(side):
                self.build(daemons[side][0], *weights, context=folder)
                self.wait_for_disk()
                target = f"type=image,name={REGISTRY}/{side}/{name},push=true,compression={compression}"
                seconds, _ = self.timed(daemons[side][0], *weights, "--output", target, context=folder)
                return seconds, megabytes(f"{side}/{name}")
            return measured

        def megabytes(name):
            return sum(layer["size"] for layer in layers_of(name)) / 1e6

        def moved(side):
            if side == THEIRS:
                return [megabytes(f"{side}/large{number}")]
            with self.new_node(side, daemons[side]), link_rate("1gbit"):
                return [self.moved_megabytes(daemons[side][0], *weights, context=folder)]

        folder, weights = self.inputs / "torch", ["--build-context", f"weights={self.inputs / 'weights'}"]
        wheels, copy = sorted(folder.iterdir()), "COPY --from=weights / /weights"
        for number, _ in self.rounds(0):
            with self.daemons(count=1) as daemons:
                self.install_dockerfile(wheels, copy)
                self.measure([Kind("large: first push of PyTorch and weights, gzip, s", 0.35), Kind("... size, MB")],
                             push(f"large{number}", "gzip"))
                self.install_dockerfile(wheels, copy, "RUN true")
                self.measure([Kind("... sent to a new node at 1 Gbit/s, against that size, MB", 1.1)], moved)
                # Another order gives a layer that has no gzip blob yet.
                self.install_dockerfile(wheels[::-1])
                self.measure([Kind("... of PyTorch, zstd, s", 0.6), Kind("... its size, MB")],
                             push(f"zstd{number}", "zstd"))
            if number == 0:
                self.compare("large0")

    def memory(self):
        """Builds an image with distinct variants of a library of PyTorch, moves it to a new node, and pushes it."""
        variants = ("RUN for n in a b c d e f g h i j k l m n o p q r; do"
                    " tr 0$n ${n}0 </app/torch/lib/libtorch_cpu.so >/$n; done && cksum /? >/sums")
        folder = self.inputs / "torch"
        with tempfile.TemporaryDirectory(dir=self.work) as roots, contextlib.ExitStack() as stack:
            nodes = self.start_side(stack, OURS, Path(roots), None, 1)
            self.install_dockerfile(sorted(folder.iterdir()), variants)
            self.build(nodes[0], context=folder)
            self.install_dockerfile(sorted(folder.iterdir()), variants, "RUN cksum /? | cmp - /sums")
            nodes.append(stack.enter_context(self.new_node(OURS, nodes)))
            moved = self.moved_megabytes(nodes[0], *push_flags(f"{OURS}/memory"), context=folder)
            self.print_line(Kind("memory: sent to the second node, MB"), [moved], [0])
            for number, node in enumerate(nodes):
                peak = Path(f"/proc/{node.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]
                self.print_line(Kind(f"... peak RSS of node {number}, MB", None, 200), [int(peak) * 1024 / 1e6], [0])

    def bake(self):
        def timed(side, *flags):
            sent, began = sent_bytes("clients"), time.monotonic()
            run("timeout", "600", self.options.buildx, "bake", "--builder", daemons[side][0].builder, "--allow=fs=*",
                "--progress=plain", "--provenance=false", "--file", self.work / "bake.json", *flags)
            return time.monotonic() - began, (sent_bytes("clients") - sent) / 1e6

        with tempfile.TemporaryDirectory(dir=self.work) as folder:
            # Each target has 1,000 shared files of Go's sources, and 100 of its own.
            sources = sorted(path for path in (self.inputs / "go/src").rglob("*.go") if path.is_file())
            for number, source in enumerate(sources[:5000]):
                part = "shared" if number % 5 == 0 else f"t{number // 125}"
                copy = Path(folder, part, source.relative_to(self.inputs / "go/src"))
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, copy)
            self.dockerfile(f"FROM {self.debian}", "COPY shared /shared", "ARG PART", "COPY $PART /app",
                            "RUN find /shared /app -type f | wc -l >/count")
            targets = {f"t{number}": {"context": folder, "dockerfile": str(self.work / "Dockerfile"),
                                      "args": {"PART": f"t{number}"}} for number in range(40)}
            (self.work / "bake.json").write_text(
                json.dumps({"group": {"default": {"targets": list(targets)}}, "target": targets}))
            for _ in self.rounds(0):
                with self.daemons() as daemons:
                    self.measure([Kind("bake: 40 targets, cold, s", 0.35), Kind("... sent, MB", None, 80)], timed)
                    self.measure([Kind("... unchanged, s", 0.6), Kind("... sent again, MB", None, 80)], timed)
                    for side in self.sides:
                        timed(side, "--push", "--set", f"t7.tags={REGISTRY}/{side}/bake", "t7")
                self.compare("bake")

    def soak_build(self, nodes, number, folder):
        """Returns the seconds of a build, and the nodes' CPU seconds and written megabytes."""
        os.sync()
        before = resource_usage(nodes)
        seconds, _ = self.timed(nodes[number % NODES], *push_flags(f"{OURS}/soak"), context=folder)
        return seconds, *(new - old for new, old in zip(resource_usage(nodes), before))

    def soak(self):
        """Compares the second tenth of the builds with the last, and ten of the images with buildkitd's."""
        self.job_dockerfile(self.debian)
        tenth, commits, samples = self.options.commits // 10, self.commits(self.options.commits), []
        self.sides = [OURS, THEIRS]
        with self.daemons(SOAK_DISK_BYTES) as daemons:
            for number, commit in enumerate(commits):
                began = time.monotonic()
                with self.checkout(commit) as folder:
                    samples.append((time.monotonic() - began, *self.soak_build(daemons[OURS], number, folder),
                                    sum(memory_megabytes(node.process) for node in daemons[OURS])))
                    if (number + 1) % tenth == 0:
                        self.build(daemons[THEIRS][0], *push_flags(f"{THEIRS}/soak"), context=folder)
                        self.compare("soak")
                        print("build {}: equal trees; checkout {:.2f} s, build {:.2f} s, CPU {:.2f} s, written {:.0f} MB, "
                              "memory {:.0f} MB".format(number + 1, *map(statistics.median, zip(*samples[-tenth:]))),
                              file=sys.stderr)
            _, seconds, _, _, memory = zip(*samples)
            print(f"{sum(self.hits[node.builder] for node in daemons[OURS])} cached steps in {len(commits)} builds\n")
            print_header("", f"Last {tenth} builds", f"Builds {tenth + 1} to {2 * tenth}", "Ratio", "Target")
            for name, figures in ("Time of a build, s", seconds), ("Anonymous memory of all nodes, MB", memory):
                self.print_line(Kind(name, SOAK_GROWTH_MAX), figures[-tenth:], figures[tenth:2 * tenth])
            if self.missed:
                self.compare_with_new_cluster(daemons[OURS], commits[:2 * tenth])

    def compare_with_new_cluster(self, aged, commits):
        """Shows whether the nodes or the machine slowed down: both clusters build the second half of the commits."""
        self.sides, seconds = [OURS], ([], [])
        with self.daemons(SOAK_DISK_BYTES) as daemons:
            for number, commit in enumerate(commits):
                with self.checkout(commit) as folder:
                    # The aged cluster may still have this commit's result.
                    (folder / "repeated").touch()
                    if number < len(commits) // 2:
                        self.soak_build(daemons[OURS], number, folder)
                        continue
                    for side in number % 2, 1 - number % 2:
                        seconds[side].append(self.soak_build((aged, daemons[OURS])[side], number, folder)[0])
        self.print_line(Kind("Afterwards, alternating: the same cluster and a new one, s"), *seconds)


ROWS = {"next-commit": CIBench.next_commit, "between-steps": CIBench.between_steps, "layer-size": CIBench.layer_size,
        "disk": CIBench.disk, "bake": CIBench.bake, "large": CIBench.large, "memory": CIBench.memory}


def parse_options():
    parser = option_parser("ci", __doc__, ROWS)
    parser.add_argument("--commits", type=int, default=200, help="builds of the soak test (default: 200)")
    parser.add_argument("--older", metavar="FILE", help="measure this PeerBuild executable as a third side")
    options = parser.parse_args()
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    if not set(options.rows) <= {*ROWS, "soak"} or options.rounds < 1 or options.commits < 10:
        parser.error(f"the rows are {', '.join(ROWS)} and soak; "
                     "--rounds must be at least 1, and --commits at least 10")
    for program in [options.buildx, options.buildkitd, options.runtime, options.older or options.peerbuild,
                    "docker-registry", "skopeo", "curl", "git", "nft", "tc", "mmdebstrap", "pip"]:
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    return options


def main():
    options = parse_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.prepare:
        make_inputs(options.inputs)
        if "large" in options.rows:
            download_weights(options.inputs / "weights")
        if {"large", "memory"} & set(options.rows):
            download(TORCH_WHEELS, options.inputs / "torch")
        return
    with contextlib.ExitStack() as stack:
        work = Path(tempfile.mkdtemp(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp")))
        stack.callback(shutil.rmtree, work, ignore_errors=True)
        bench = CIBench(options, work, stack)
        if rows := [row for row in options.rows if row in ROWS]:
            others = [title for side in bench.sides[2:] for title in (f"{side.title()} PeerBuild", "Its ratio")]
            print_header("", "PeerBuild", "buildkitd", "Ratio", "Target", *others)
        for row in rows:
            try:
                ROWS[row](bench)
            finally:
                bench.report()
        if "soak" in options.rows:
            bench.soak()
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
