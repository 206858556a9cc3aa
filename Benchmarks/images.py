"""Compares --load and saved images with buildkitd and docker-registry: scripts/bench images [OPTION]... [ROW]...

The image consists of this machine's libraries and headers, and one small file that changes before each build.
Rows: `load` (build --load), `pull` (save or push, then docker pull) and `serve` (all layers to 20 pullers at once).
The two sides alternate, and each figure is a median. The command exits with 1 if a target is missed, or if an image
in Docker lacks the changed file. Needs root, docker, dockerd, buildx, buildkitd, docker-registry, skopeo and curl.
"""
import argparse
import contextlib
import gzip
import hashlib
import io
import json
import os
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
import uuid
from pathlib import Path

from daemon import run, wait_for

TREES = ["/usr/include", "/usr/lib", "/usr/bin", "/usr/share"]
# The shares of the image's size: three layers of the base image, and one that the builders make from the first.
BASE_SHARES = [0.1, 0.4, 0.4]
PULLERS = 20
REGISTRY = "127.0.0.1:5000"
BUILDKITD = "tcp://127.0.0.1:5001"
NODES = 3
OCI = "application/vnd.oci.image."


def node_api(number):
    return f"tcp://127.0.0.1:{5010 + number}"


def node_http(number):
    return f"127.0.0.1:{5020 + number}"


def output(*command):
    return subprocess.check_output([str(word) for word in command])


def succeeds(*command):
    return subprocess.run(command, capture_output=True).returncode == 0


def regular_files():
    for tree in TREES:
        for folder, folders, names in os.walk(tree):
            folders.sort()
            yield from (path for name in sorted(names) if (path := Path(folder, name)).is_file() and not path.is_symlink())


def write_layout(layout, archives, config):
    """Writes an image as an OCI layout. `archives` yields the bytes of each layer's tar archive."""
    blobs = layout / "blobs/sha256"
    blobs.mkdir(parents=True, exist_ok=True)

    def store(kind, data):
        name = hashlib.sha256(data).hexdigest()
        (blobs / name).write_bytes(data)
        return {"mediaType": OCI + kind, "digest": "sha256:" + name, "size": len(data)}

    layers, diff_ids = [], []
    for archive in archives:
        diff_ids.append("sha256:" + hashlib.sha256(archive).hexdigest())
        layers.append(store("layer.v1.tar+gzip", gzip.compress(archive, 6, mtime=0)))
    config = {"os": "linux", "architecture": output("dpkg", "--print-architecture").decode().strip(),
              "config": config, "rootfs": {"type": "layers", "diff_ids": diff_ids},
              "history": [{"created_by": "bench"} for _ in layers]}
    manifest = {"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json",
                "config": store("config.v1+json", json.dumps(config).encode()), "layers": layers}
    root = store("manifest.v1+json", json.dumps(manifest).encode())
    (layout / "oci-layout").write_text('{"imageLayoutVersion":"1.0.0"}')
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [root]}))


def base_layers(megabytes):
    """Yields the layers of the base image; layer N has its files below /N."""
    files = regular_files()
    for number, share in enumerate(BASE_SHARES):
        data, size = io.BytesIO(), share * megabytes * 1e6
        with tarfile.open(fileobj=data, mode="w") as archive:
            while data.tell() < size:
                path = next(files, None) or sys.exit(f"bench: {', '.join(TREES)} are too small; lower --megabytes")
                if path.stat().st_size < size / 2:
                    archive.inodes.clear()  # A hard link would add no data.
                    archive.add(path, f"{number}{path}")
        yield data.getbuffer()


def make_base(layout, megabytes):
    write_layout(layout, base_layers(megabytes), {"Cmd": ["none"]})


def start(stack, log, command, *probe):
    """Starts a server that runs until `stack` closes, and waits until the command `probe` succeeds."""
    with open(log, "w") as file:
        process = subprocess.Popen([str(word) for word in command], stdout=file, stderr=file)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    wait_for(lambda: process.poll() is not None or succeeds(*probe), f"the start of {log.stem}")
    if process.poll() is not None:
        sys.exit(f"bench: {log.stem} did not start:\n{log.read_text()[-2000:]}")
    return process


def start_registry(stack, work, has_access_log=False):
    """Starts docker-registry, which logs to registry.log."""
    (work / "registry.yml").write_text(json.dumps({
        "version": "0.1", "log": {"level": "error", "accesslog": {"disabled": not has_access_log}},
        "http": {"addr": REGISTRY},
        "storage": {"filesystem": {"rootdirectory": f"{work}/registry"}, "cache": {"blobdescriptor": "inmemory"}}}))
    return start(stack, work / "registry.log", ["docker-registry", "serve", work / "registry.yml"], "curl", REGISTRY)


def push_layout(layout, name):
    """Copies an image to the registry, and returns its reference by digest."""
    run("skopeo", "copy", "--dest-tls-verify=false", f"oci:{layout}", f"docker://{REGISTRY}/{name}")
    return f"{REGISTRY}/{name}@" + json.loads((layout / "index.json").read_text())["manifests"][0]["digest"]


def manifest_of(repository, tag):
    request = urllib.request.Request(f"{repository}/manifests/{tag}", headers={
        "Accept": f"{OCI}manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def loopback_bytes():
    line = next(line for line in Path("/proc/net/dev").read_text().splitlines() if line.strip().startswith("lo:"))
    return int(line.split(":")[1].split()[0])


def memory_megabytes(process):
    """Resident memory without mapped files, which the kernel can drop."""
    return int(Path(f"/proc/{process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024 / 1e6


class Bench:
    """Side 0 is PeerBuild; side 1 is buildx, buildkitd and docker-registry. Both use one Docker engine."""

    def __init__(self, options, work, stack):
        self.options, self.work, self.stack = options, work, stack
        self.context = work / "context"
        self.hosts = [node_http(NODES - 1), REGISTRY]
        self.published = set()
        self.missed = False

    def start(self, name, command, *probe):
        return start(self.stack, self.work / f"{name}.log", command, *probe)

    def start_docker(self):
        options, work = self.options, self.work
        os.environ.pop("DOCKER_CONTEXT", None)
        os.environ.update(
            DOCKER_HOST=f"unix://{work}/docker.sock", DOCKER_CONFIG=f"{work}/config", XDG_CACHE_HOME=f"{work}/cache")
        (work / "docker.json").write_text("{}")
        self.start("dockerd", shlex.split(options.dockerd) + [
            "--config-file", work / "docker.json", "--data-root", work / "docker", "--exec-root", work / "run",
            "--pidfile", work / "docker.pid", "-H", os.environ["DOCKER_HOST"], "--bridge", "none", "--iptables=false",
        ], "docker", "version")

    def set_up(self, base):
        options, work = self.options, self.work
        self.start_docker()
        registry = start_registry(self.stack, work)
        run(options.buildx, "create", "--use", "--driver", "remote", BUILDKITD)
        self.start("buildkitd", shlex.split(options.buildkitd) + ["--root", work / "buildkitd", "--addr", BUILDKITD],
                   options.buildx, "du")
        (work / "key").touch(0o600)
        (work / "key").write_bytes(output(options.peerbuild, "keygen"))
        for number in range(NODES):
            status = [options.peerbuild, "status", "-H", node_api(number), "--format", "json"]
            node = self.start(f"n{number}", [
                options.peerbuild, "node", "--name", f"n{number}", "--root", work / f"n{number}",
                "--addr", node_api(number), "--http", node_http(number), "--bind", f"127.0.0.1:{5030 + number}",
                "--cluster-key-file", work / "key", "--drain-timeout", "0s",
            ] + (["--join", "127.0.0.1:5030"] if number else []), *status)
        wait_for(lambda: output(*status).count(b'"alive"') >= NODES, "the meeting of the nodes")
        self.servers = [node, registry]
        self.context.mkdir()
        (self.context / "Dockerfile").write_text(
            f"FROM {push_layout(base, 'base')} AS base\nFROM base\nCOPY --from=base /0 /built\nCOPY changed /\n")

    def build(self, side, *flags):
        (self.context / "changed").write_text(uuid.uuid4().hex)
        client = [[self.options.peerbuild, "build", "-H", node_api(0)], [self.options.buildx, "build"]][side]
        run(*client, "--provenance=false", *flags, self.context)

    def check(self, image):
        container = output("docker", "create", "--pull", "never", image).decode().strip()
        archive = output("docker", "cp", f"{container}:/changed", "-")
        run("docker", "rm", container)
        if (self.context / "changed").read_bytes() not in archive:
            sys.exit(f"bench: {image} lacks the changed file")

    def publish(self, side):
        self.build(side, *[["--save", "-t", "app:1"], ["--push", "-t", f"{REGISTRY}/app:1"]][side])
        self.published.add(side)

    def alternate(self, measure):
        """Returns the figures of each side, as one tuple per kind. A first round warms the caches."""
        rounds = [[], []]
        for number in range(self.options.rounds + 1):
            for side in [[0, 1], [1, 0]][number % 2]:
                os.sync()
                rounds[side].append(measure(side))
        return [list(zip(*figures[1:])) for figures in rounds]

    def report(self, name, ours, theirs, target, is_met, combine=statistics.median):
        ours, theirs = combine(ours), combine(theirs)
        met = is_met(ours, theirs)
        self.missed |= not met
        ratio = f"{ours / theirs:.4f}" if theirs else ""
        print(f"| {name} | {ours:.2f} | {theirs:.2f} | {ratio} | {target}: {'met' if met else 'MISSED'} |", flush=True)

    def load(self):
        def measure(side):
            began, counted = time.monotonic(), loopback_bytes()
            self.build(side, "--load", "-t", f"loaded{side}")
            figures = time.monotonic() - began, (loopback_bytes() - counted) / 1e6
            self.check(f"loaded{side}")
            return figures

        ours, theirs = self.alternate(measure)
        self.report("`--load`, s", ours[0], theirs[0], "ratio at most 0.2", lambda a, b: a <= 0.2 * b)
        self.report("`--load`, MB", ours[1], theirs[1], "ratio at most 0.02", lambda a, b: a <= 0.02 * b)

    def pull(self):
        def measure(side):
            began = time.monotonic()
            self.publish(side)
            run("docker", "pull", f"{self.hosts[side]}/app:1")
            seconds = time.monotonic() - began
            self.check(f"{self.hosts[side]}/app:1")
            return (seconds,)

        ours, theirs = self.alternate(measure)
        self.report("Save or push, then pull, s", ours[0], theirs[0], "ratio at most 0.8", lambda a, b: a <= 0.8 * b)

    def serve(self):
        for side in {0, 1} - self.published:
            self.publish(side)
        idle = [memory_megabytes(server) for server in self.servers]

        def measure(side):
            repository = f"http://{self.hosts[side]}/v2/app"
            layers = manifest_of(repository, "1")["layers"]
            command = ["curl", "-fsS", "--max-time", "300", "-w", "%{size_download}\n"]
            for layer in layers:
                command += ["-o", os.devnull, f"{repository}/blobs/{layer['digest']}"]
            began, peak = time.monotonic(), idle[side]
            pullers = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(PULLERS)]
            while any(puller.poll() is None for puller in pullers):
                peak = max(peak, memory_megabytes(self.servers[side]))
                time.sleep(0.01)
            seconds = time.monotonic() - began
            received = sum(int(size) for puller in pullers for size in puller.communicate()[0].split())
            if received != PULLERS * sum(layer["size"] for layer in layers):
                sys.exit(f"bench: a puller did not get all layers from {repository}")
            return received / 1e6 / seconds, peak - idle[side]

        ours, theirs = self.alternate(measure)
        self.report(f"{PULLERS} pullers, MB/s", ours[0], theirs[0], "ratio at least 1", lambda a, b: a >= b)
        self.report("Their peak extra memory, MB", ours[1], theirs[1], "at most 100", lambda a, _: a <= 100, max)


def parse_with_programs(parser):
    """Adds the options that name other programs, and returns all options once those are found."""
    parser.add_argument("--buildx", metavar="FILE", default="/usr/libexec/docker/cli-plugins/docker-buildx")
    parser.add_argument("--buildkitd", metavar="COMMAND",
                        default="buildkitd --oci-worker-binary crun --containerd-worker=false")
    parser.add_argument("--dockerd", metavar="COMMAND", default="dockerd")
    options = parser.parse_args()
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    for program in [options.buildx, shlex.split(options.buildkitd)[0], shlex.split(options.dockerd)[0], "docker",
                    "docker-registry", "skopeo", "curl"]:
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    return options


def main():
    parser = argparse.ArgumentParser(
        prog="scripts/bench images", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    rows = ["load", "pull", "serve"]
    parser.add_argument("rows", nargs="*", metavar="ROW", default=rows)
    parser.add_argument("--megabytes", type=int, default=1000, help="the image's size, unpacked (default: 1000)")
    parser.add_argument("--rounds", type=int, default=5, help="measurements of each side (default: 5)")
    parser.add_argument("--inputs", type=Path, metavar="DIR", help="keep the base image here for later runs")
    options = parse_with_programs(parser)
    if not set(options.rows) <= set(rows) or min(options.rounds, options.megabytes) < 1:
        parser.error(f"the rows are {', '.join(rows)}; --rounds and --megabytes must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        work = Path(tempfile.mkdtemp(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp")))
        stack.callback(shutil.rmtree, work, ignore_errors=True)
        base = (options.inputs or work) / f"base-{options.megabytes}"
        if not (base / "index.json").exists():
            make_base(base, options.megabytes)
        bench = Bench(options, work, stack)
        bench.set_up(base)
        print("| | PeerBuild | buildkitd and docker-registry | Ratio | Target |\n| --- | --- | --- | --- | --- |")
        for row in options.rows:
            getattr(bench, row)()
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
