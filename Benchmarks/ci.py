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
import argparse
import collections
import contextlib
import gzip
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from daemon import compare_trees, run, tree_of, wait_for
from images import REGISTRY, manifest_of, memory_megabytes, output, push_layout, start, start_registry
from inputs import TORCH_WHEELS, download, download_weights, make_inputs

NODES = 3
OURS, THEIRS, OLDER = "peerbuild", "buildkitd", "older"
# The clients of the row next-commit. That of buildkitd is always buildx.
BUILDX, OWN_CLIENT = "buildx", "peerbuild build"
API_PORTS = range(10_240, 11_264)
PEER_PORTS = range(11_264, 12_288)
SOAK_DISK_BYTES = 1 << 30
# The soak test calls a figure flat if it grows by at most this factor.
SOAK_GROWTH_MAX = 1.1
# A line for the log of a step, from which `clock_readings` takes the time.
PRINT_CLOCK = "date +clock=%s.%N"

Daemon = collections.namedtuple("Daemon", "builder process address bind root peerbuild")
# A line of the table. The target is a bound on PeerBuild's figure, or on its ratio to buildkitd's.
Kind = collections.namedtuple("Kind", "name ratio_max figure_max", defaults=[None, None])


def clock_readings(log):
    return sorted({float(seconds) for seconds in re.findall(r"clock=(\d+\.\d+)", log)})


def sent_bytes(counter):
    """Returns the bytes that "clients" or "peers" have sent to the daemons so far, with their TCP and IP headers."""
    listing = json.loads(output("nft", "-j", "list", "counter", "ip", "bench", counter))
    return listing["nftables"][-1]["counter"]["bytes"]


def disk_megabytes(daemons):
    """du fails if garbage collection deletes a directory meanwhile, so it is repeated."""
    for _ in range(5):
        with contextlib.suppress(subprocess.CalledProcessError):
            return sum(int(output("du", "-sx", "-B1", daemon.root).split()[0]) for daemon in daemons) / 1e6
    sys.exit("bench: du failed five times; see its errors above")


def resource_usage(daemons):
    """Returns the CPU seconds that the daemons have used so far, and the megabytes that they have written to disk."""
    ticks = written = 0
    for daemon in daemons:
        ticks += sum(map(int, Path(f"/proc/{daemon.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
        written += int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{daemon.process.pid}/io").read_text(), re.M)[1])
    return ticks / os.sysconf("SC_CLK_TCK"), written / 1e6


def layers_of(name):
    return manifest_of(f"http://{REGISTRY}/v2/{name}", "latest")["layers"]


def push_flags(name):
    return "--push", "--tag", f"{REGISTRY}/{name}"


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


class Bench:
    # The layouts of the inputs that the registry has.
    images = {"debian": "debian", "base": "base"}

    def __init__(self, options, work, stack):
        self.options, self.work, self.inputs = options, work, options.inputs
        self.sides = [OURS, THEIRS] + [OLDER] * bool(options.older)
        self.figures = collections.defaultdict(lambda: collections.defaultdict(list))
        self.ports = itertools.cycle(API_PORTS)
        self.turns, self.hits = collections.Counter(), collections.Counter()
        self.missed = False
        os.environ.update(DOCKER_CONFIG=f"{work}/config", BUILDX_CONFIG=f"{work}/buildx",
                          XDG_CACHE_HOME=f"{work}/cache")
        run("nft", "add table ip bench; add counter ip bench clients; add counter ip bench peers;"
            "add chain ip bench output { type filter hook output priority 0; };"
            f"add rule ip bench output tcp dport {API_PORTS[0]}-{API_PORTS[-1]} counter name clients")
        for end in "sport", "dport":
            run("nft", f"add rule ip bench output tcp {end} {PEER_PORTS[0]}-{PEER_PORTS[-1]} counter name peers")
        start_registry(stack, work)
        pushed = {name: push_layout(self.inputs / layout, name) for name, layout in self.images.items()}
        self.debian, self.base = pushed.get("debian"), pushed["base"]
        self.base_layers = {layer["digest"]: None for layer in manifest_of(
            f"http://{REGISTRY}/v2/base", self.base.split("@")[1])["layers"]}

    def launcher(self, stack, root):
        """Returns the prefix of a daemon's command."""
        return []

    def start_side(self, stack, side, folder, disk_bytes, count, running=(), suffix=""):
        """Starts daemons beside those that are running, and returns all `count` of them."""
        key, daemons = folder / f"{side}.key", list(running)
        peerbuild = self.options.older if side == OLDER else self.options.peerbuild
        runtime = shutil.which(self.options.runtime)
        if not key.exists():
            key.touch(0o600)
            key.write_bytes(output(peerbuild, "keygen"))
        for number in range(len(running), count):
            seed = ["--join", daemons[0].bind] if daemons else []
            port, name = next(self.ports), f"{side}-{number}{suffix}"
            address, bind, root = f"tcp://127.0.0.1:{port}", f"127.0.0.1:{port + len(API_PORTS)}", folder / name
            if side == THEIRS:
                command = [self.options.buildkitd, "--oci-worker-binary", runtime, "--containerd-worker=false"]
            else:
                command = [peerbuild, "node", "--name", name, "--runtime", runtime, "--bind", bind,
                           "--cluster-key-file", key, "--drain-timeout", "0s", *seed]
            if disk_bytes and side != THEIRS:
                run("truncate", "--size", disk_bytes, f"{root}.img")
                run("mkfs.ext4", "-q", "-i", "4096", f"{root}.img")
                run("mount", "--mkdir", "-o", "loop", f"{root}.img", root)
                stack.callback(run, "umount", "--lazy", root)
            command = self.launcher(stack, root) + command
            builder = f"{name}-{port}"
            run(self.options.buildx, "create", "--name", builder, "--driver", "remote", address)
            process = start(stack, folder / f"{name}.log", command + ["--root", root, "--addr", address],
                            self.options.buildx, "du", "--builder", builder)
            daemons.append(Daemon(builder, process, address, bind, root, None if side == THEIRS else peerbuild))
            if side != THEIRS:
                status = [peerbuild, "status", "-H", address, "--format", "json"]
                wait_for(lambda: output(*status).count(b'"alive"') > number, "the meeting of the nodes")
        return daemons

    @contextlib.contextmanager
    def daemons(self, disk_bytes=None, count=NODES):
        """Starts daemons with empty caches, and yields the list of each side."""
        with tempfile.TemporaryDirectory(dir=self.work) as folder, contextlib.ExitStack() as stack:
            yield {side: self.start_side(stack, side, Path(folder), disk_bytes, count) for side in self.sides}

    def dockerfile(self, *lines):
        (self.work / "Dockerfile").write_text("\n".join(lines) + "\n")
        (self.work / "Dockerfile.dockerignore").write_text(".git\n")

    def build(self, daemon, *flags, context=None, client=BUILDX):
        """Builds the latest Dockerfile, and returns the progress output."""
        (self.work / "empty").mkdir(exist_ok=True)
        command = [self.options.buildx, "build", "--builder", daemon.builder]
        if client == OWN_CLIENT and daemon.peerbuild:
            command = [daemon.peerbuild, "build", "--addr", daemon.address]
        log = run("timeout", "1800", *command, "--progress=plain", "--provenance=false",
                  "--file", self.work / "Dockerfile", *flags, context or self.work / "empty").stderr
        self.hits[daemon.builder] += len(set(re.findall(r"^#\d+ CACHED", log, re.M)))
        return log

    def timed(self, daemon, *flags, context=None, client=BUILDX):
        """Returns the seconds of a build, and the megabytes that the client sent."""
        sent, began = sent_bytes("clients"), time.monotonic()
        self.build(daemon, *flags, context=context, client=client)
        return time.monotonic() - began, (sent_bytes("clients") - sent) / 1e6

    def wait_for_disk(self):
        """Keeps the files that a node writes after a build from slowing down the next measurement."""
        wait_for(lambda: not any(self.work.glob("*/*/snapshots/work/*")), "the nodes' cleanup")
        os.sync()
        wait_for(lambda: not any(self.work.glob("*/*/snapshots/layers/*/unsynced")), "the nodes' writes")

    def measure(self, kinds, work, is_warm_up=False):
        """Calls work(side) for each side, which returns one figure per kind. Each call starts with the next side."""
        first = self.turns[kinds[0]] % len(self.sides)
        self.turns[kinds[0]] += 1
        for side in self.sides[first:] + self.sides[:first]:
            self.wait_for_disk()
            if self.options.drop_caches:
                Path("/proc/sys/vm/drop_caches").write_text("3")
            figures = work(side)
            for kind, figure in zip([] if is_warm_up else kinds, figures):
                self.figures[kind][side].append(figure)

    def rounds(self, warm_ups=1):
        """Yields the number of each round, and whether it only warms the caches."""
        return ((number, number < warm_ups) for number in range(warm_ups + self.options.rounds))

    def layer_tree(self, repository, digest):
        """Returns the diff ID and the files of a layer. Those of the base image are read once."""
        if known := self.base_layers.get(digest):
            return known
        with urllib.request.urlopen(f"{repository}/blobs/{digest}", timeout=60) as response:
            archive = gzip.decompress(response.read())
        (self.work / "layer.tar").write_bytes(archive)
        result = "sha256:" + hashlib.sha256(archive).hexdigest(), tree_of(self.work / "layer.tar")
        if digest in self.base_layers:
            self.base_layers[digest] = result
        return result

    def tree(self, name):
        """Returns the files of a pushed image."""
        repository, files = f"http://{REGISTRY}/v2/{name}", {}
        manifest = manifest_of(repository, "latest")
        with urllib.request.urlopen(f"{repository}/blobs/{manifest['config']['digest']}", timeout=60) as response:
            diff_ids = json.load(response)["rootfs"]["diff_ids"]
        for layer, expected in zip(manifest["layers"], diff_ids, strict=True):
            diff_id, tree = self.layer_tree(repository, layer["digest"])
            if diff_id != expected:
                sys.exit(f"bench: layer {layer['digest']} of {name} does not match its diff ID")
            files |= tree
        return files

    def compare(self, name):
        """Compares the images that the sides pushed as SIDE/NAME."""
        theirs = self.tree(f"{THEIRS}/{name}")
        for side in self.sides:
            if side != THEIRS:
                compare_trees(f"{side}/{name} and {THEIRS}/{name}", self.tree(f"{side}/{name}"), theirs)

    def push_and_compare(self, daemons, name, context=None):
        for side in self.sides:
            self.build(daemons[side][0], *push_flags(f"{side}/{name}"), context=context)
        self.compare(name)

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

    def print_line(self, kind, *sides):
        ours, theirs, *others = map(statistics.median, sides)
        target = ""
        if kind.ratio_max is not None or kind.figure_max is not None:
            is_met = ours <= (kind.ratio_max * theirs if kind.ratio_max else kind.figure_max)
            self.missed |= not is_met
            target = f"ratio at most {kind.ratio_max}" if kind.ratio_max else f"at most {kind.figure_max}"
            target += ": met" if is_met else ": MISSED"
        ratio = lambda figure: f"{figure / theirs:.3f}" if theirs else ""
        print_cells(kind.name, f"{ours:.2f}", f"{theirs:.2f}", ratio(ours), target,
                    *(cell for figure in others for cell in (f"{figure:.2f}", ratio(figure))))

    def report(self):
        for kind, figures in self.figures.items():
            # A row that has failed may lack a side.
            if all(figures[side] for side in self.sides):
                self.print_line(kind, *(figures[side] for side in self.sides))
        self.figures.clear()


ROWS = {"next-commit": Bench.next_commit, "between-steps": Bench.between_steps, "layer-size": Bench.layer_size,
        "disk": Bench.disk, "bake": Bench.bake, "large": Bench.large, "memory": Bench.memory}


def print_cells(*cells):
    print("| " + " | ".join(cells) + " |", flush=True)


def print_header(*titles):
    print_cells(*titles)
    print_cells(*["---"] * len(titles))


def option_parser(name, description, rows, rounds=5, needs_repository=True):
    parser = argparse.ArgumentParser(
        prog=f"scripts/bench {name}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    path = lambda text: Path(text).resolve()
    parser.add_argument("rows", nargs="*", metavar="ROW", default=list(rows))
    if needs_repository:
        parser.add_argument("--repository", type=path, metavar="DIR", required=True, help="a Git repository with history")
    parser.add_argument("--inputs", type=path, metavar="DIR", default="/var/tmp/peerbuild-bench-ci",
                        help="made if it does not exist, and kept for later runs (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=rounds, help="measurements of each side (default: %(default)s)")
    parser.add_argument("--drop-caches", action="store_true", help="empty the page cache before each measurement")
    parser.add_argument("--buildx", metavar="FILE", default="/usr/libexec/docker/cli-plugins/docker-buildx")
    parser.add_argument("--buildkitd", metavar="FILE", default="buildkitd")
    parser.add_argument("--runtime", metavar="FILE", default="crun", help="all sides' OCI runtime (default: crun)")
    parser.add_argument("--prepare", action="store_true", help=argparse.SUPPRESS)
    return parser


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
        bench = Bench(options, work, stack)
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
