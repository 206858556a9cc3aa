"""Runs nodes and buildkitd side by side, times their builds, and compares their images."""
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
import statistics
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path

from images import REGISTRY, manifest_of, push_layout, start_registry
from processes import output, run, start, wait_for

NODES = 3
OURS, THEIRS, OLDER = "peerbuild", "buildkitd", "older"
# The clients of the row next-commit. That of buildkitd is always buildx.
BUILDX, OWN_CLIENT = "buildx", "peerbuild build"
API_PORTS = range(10_240, 11_264)
PEER_PORTS = range(11_264, 12_288)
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


def resource_usage(daemons):
    """Returns the CPU seconds that the daemons have used so far, and the megabytes that they have written to disk."""
    ticks = written = 0
    for daemon in daemons:
        ticks += sum(map(int, Path(f"/proc/{daemon.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
        written += int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{daemon.process.pid}/io").read_text(), re.M)[1])
    return ticks / os.sysconf("SC_CLK_TCK"), written / 1e6


def push_flags(name):
    return "--push", "--tag", f"{REGISTRY}/{name}"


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
