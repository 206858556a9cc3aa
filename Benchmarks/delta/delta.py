"""Compares delta exports with buildkitd's pushes: scripts/bench delta [OPTION]... [ROW]...

Stock buildx builds the same Dockerfile with both builders, and pushes to docker-registry at 400 Mbit/s. Docker pulls.
Rows: `package` adds one small package to an environment of 1 GB; `project` follows 25 changes of Wagtail's
dependencies, resolved week by week. The command exits with 1 if a target is missed, or if an image is wrong.
Needs root, docker, dockerd, buildx, buildkitd, docker-registry, skopeo, curl, tc, mmdebstrap, pip and PyPI.
"""
import argparse
import contextlib
import datetime
import json
import os
import shlex
import shutil
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

import images
import inputs
from images import REGISTRY
from processes import run, start

UV = "uv==0.9.5"
ENVIRONMENT = inputs.BASE_WHEELS + inputs.APP_WHEELS + inputs.MORE_WHEELS + ["jaxlib==0.6.0"]
CHANGES = 25
DOCKERFILE = """FROM {base}
ARG SOURCE_DATE_EPOCH
COPY requirements.txt /
RUN --mount=from=wheels,target=/wheels /wheels/uv pip install --quiet --target /env --python python3 --no-cache \\
    --no-index --find-links /wheels --no-deps --no-installer-metadata -r /requirements.txt
COPY commit /
"""


def make_inputs(folder):
    """Writes the base image, and for each row its wheels and its versions of requirements.txt."""
    if (folder / "complete").exists():
        return
    shutil.rmtree(folder, ignore_errors=True)
    inputs.unpack(*inputs.download([UV], folder / "uv-wheel"), folder / "uv")
    uv = next((folder / "uv").rglob("scripts/uv"))
    project, day = [], datetime.date(2024, 1, 1)
    (folder / "project.in").write_text("wagtail\n")
    while len(project) <= CHANGES:
        pins = run(uv, "pip", "compile", "--native-tls", "--python-version", "3.11", "--only-binary", ":all:", "--no-header",
                   "--no-annotate", "--exclude-newer", day, folder / "project.in").stdout.split()
        project += [pins] if pins not in project[-1:] else []
        day += datetime.timedelta(weeks=1)
    for row, versions in {"package": [ENVIRONMENT, ENVIRONMENT + ["six==1.17.0"]], "project": project}.items():
        for number, pins in enumerate(versions):
            new = set(pins).difference(*versions[:number])
            if new:
                inputs.download(sorted(new), folder / row / "wheels")
            (folder / row / f"{number:02}.txt").write_text("\n".join(pins) + "\n")
        shutil.copy(uv, folder / row / "wheels")
    run("unshare", "--mount", "mmdebstrap", "--variant=minbase", "--include=python3", "bookworm", folder / "root")
    images.write_layout(folder / "base", [inputs.layer(folder / "root")], {"Env": ["PATH=/usr/bin:/bin"]})
    shutil.rmtree(folder / "root")
    (folder / "complete").touch()


def loopback_bytes():
    line = next(line for line in Path("/proc/net/dev").read_text().splitlines() if line.strip().startswith("lo:"))
    return int(line.split(":")[1].split()[0])


class Bench:
    """Side 0 is a node with `delta=true`, and side 1 is buildkitd."""

    def __init__(self, options, work, stack):
        self.options, self.work, self.stack = options, work, stack
        self.context = work / "context"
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
        images.start_registry(self.stack, work)
        daemons = [[options.peerbuild, "node", "--http", "off", "--drain-timeout", "0s"], shlex.split(options.buildkitd)]
        for side, command in enumerate(daemons):
            address = f"unix://{work}/{side}.sock"
            run(options.buildx, "create", "--name", f"side{side}", "--driver", "remote", address)
            self.start(f"side{side}", command + ["--root", work / f"side{side}", "--addr", address],
                       options.buildx, "du", "--builder", f"side{side}")
        self.context.mkdir()
        (self.context / "Dockerfile").write_text(DOCKERFILE.format(base=images.push_layout(base, "base")))
        run("tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate", "400mbit", "burst", "256kb", "latency", "50ms")

    def deploy(self, side, requirements):
        """Returns the MB pushed and pulled, the seconds from the last step to a container, and the image's MB."""
        row = requirements.parent
        name = f"{REGISTRY}/{row.name}{side}:latest"
        (self.context / "requirements.txt").write_text(requirements.read_text())
        (self.context / "commit").write_text(requirements.name)
        output = f"type=image,name={name},push=true,rewrite-timestamp=true" + [",delta=true", ""][side]
        before = loopback_bytes()
        log = run(self.options.buildx, "build", "--builder", f"side{side}", "--progress", "rawjson", "--provenance=false",
                  "--build-arg", "SOURCE_DATE_EPOCH=1", "--build-context", f"wheels={row}/wheels", "--output", output,
                  self.context).stderr
        vertices = [vertex for line in log.splitlines() for vertex in json.loads(line).get("vertexes", [])]
        began = max(datetime.datetime.fromisoformat(vertex["completed"]).timestamp() for vertex in vertices
                    if "COPY commit" in vertex["name"] and vertex.get("completed"))
        pushed = loopback_bytes()
        run("docker", "pull", name)
        found = run("docker", "run", "--rm", "--network", "none", name, "sh", "-c", "cat /commit; ls /env").stdout
        seconds, pulled = time.time() - began, loopback_bytes()
        if not found.startswith(requirements.name) or found.count(".dist-info") != len(requirements.read_text().split()):
            sys.exit(f"bench: {name} does not have the packages of {requirements}")
        layers = images.manifest_of(f"http://{REGISTRY}/v2/{row.name}{side}", "latest")["layers"]
        return (pushed - before) / 1e6, (pulled - pushed) / 1e6, seconds, sum(layer["size"] for layer in layers) / 1e6

    def history(self, row):
        """Returns the figures of each side for all versions but the first, as one tuple per kind."""
        versions = sorted((self.options.inputs / row).glob("*.txt"))
        figures = [[self.deploy(side, version) for side in [0, 1]] for version in versions]
        return [list(zip(*side)) for side in zip(*figures[1:])]

    def report(self, name, ours, theirs, target, is_met, combine=statistics.median):
        ours, theirs = combine(ours), combine(theirs)
        met = is_met(ours, theirs)
        self.missed |= not met
        ratio = f"{ours / theirs:.4f}" if theirs else ""
        print(f"| {name} | {ours:.2f} | {theirs:.2f} | {ratio} | {target}: {'met' if met else 'MISSED'} |", flush=True)

    def at_most(self, name, ours, theirs, ratio, combine=sum):
        self.report(name, ours, theirs, f"ratio at most {ratio}", lambda a, b: a <= ratio * b, combine)

    def package(self):
        ours, theirs = self.history("package")
        for kind, (name, ratio) in enumerate([("pushed, MB", 0.01), ("pulled, MB", 0.01), ("until it runs, s", 0.1)]):
            self.at_most(f"One package: {name}", ours[kind], theirs[kind], ratio)

    def project(self):
        ours, theirs = self.history("project")
        self.at_most(f"{CHANGES} changes: pulled, MB", ours[1], theirs[1], 0.25)
        self.at_most("An empty machine's pull, mean MB", ours[3], theirs[3], 1.15, statistics.mean)
        worst = max(zip(ours[3], theirs[3]), key=lambda sizes: sizes[0] / sizes[1])
        self.at_most("An empty machine's pull, worst MB", worst[:1], worst[1:], 1.3)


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
        prog="scripts/bench delta", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", default=["package", "project"])
    parser.add_argument("--inputs", type=Path, metavar="DIR", default=Path(".build/bench/delta").resolve(),
                        help="keep the base image and the wheels here (default: .build/bench/delta)")
    options = parse_with_programs(parser)
    if not set(options.rows) <= {"package", "project"}:
        parser.error("the rows are package and project")
    if not os.environ.get("BENCH_IS_ISOLATED"):
        make_inputs(options.inputs)
        os.environ["BENCH_IS_ISOLATED"] = "1"
        os.execvp("bash", ["bash", "-c", '. scripts/lib/namespace.sh; exec_isolated "$@"', "bash", *sys.orig_argv])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="peerbuild-", dir="/var/tmp", ignore_cleanup_errors=True)))
        bench = Bench(options, work, stack)
        bench.set_up(options.inputs / "base")
        print("| | PeerBuild | buildkitd | Ratio | Target |\n| --- | --- | --- | --- | --- |")
        for row in options.rows:
            getattr(bench, row)()
    sys.exit(bench.missed)


if __name__ == "__main__":
    main()
