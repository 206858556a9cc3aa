"""What the rows use to time builds on both sides, and to compare their outputs."""
import dataclasses
import hashlib
import io
import json
import os
import random
import re
import tarfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

from images import OCI
from processes import output, wait_for
from wide_machines import OURS, REGISTRY, SECURE_REGISTRY, THEIRS, TOKEN_REGISTRY, Lab, Machine, shell, unique

Value = TypeVar("Value")
# A digest of the names, modes, owners and contents below the working directory.
LISTING = ("(/usr/bin/find . -mindepth 1 -printf '%p %m %U %G %y %l\\n' | sort;"
           " find . -type f -print0 | sort -z | xargs -0 -r cat) | md5sum")
# The pool of the rows that start daemons of their own.
FRESH = "fresh"


@dataclasses.dataclass
class Row:
    name: str
    # The rows of one pool and place share their daemons.
    pool: str
    work: Callable[["Bench"], object]
    client: str
    place: str


def variants(name: str, pool: str, work: Callable[["Bench"], object], *suffixes: str) -> list[Row]:
    rows = []
    for suffix in "", *suffixes:
        client, _, place = suffix.lstrip(".").partition("@")
        rows.append(Row(name + suffix, "remote" if place and pool != FRESH else pool, work, client, place))
    return rows


class Side:
    """The daemons of PeerBuild or of buildkitd, which get builds in turn."""

    def __init__(self, bench: "Bench", name: str, runtime: str = "", starts: bool = True) -> None:
        self.bench, self.name, self.turn, self.output = bench, name, 0, ""
        self.machines: list[Machine] = []
        options, place = bench.lab.options, bench.row.place
        for _ in range(3 if (name, place) == (OURS, "three") else 1):
            self.machines.append(Machine(bench.lab, name, place, next(iter(self.machines), None), runtime or options.runtime))
            if starts:
                self.machines[-1].start()
                self.machines[-1].builder()
        if len(self.machines) > 1:
            wait_for(lambda: all(shell(f"{options.peerbuild} status {machine.client_flags}").count(" alive ") == 3
                                 for machine in self.machines), "the meeting of the nodes")

    def close(self) -> None:
        while self.machines:
            self.machines.pop().close()

    def command(self, text: str, context: Path | str | None, flags: str = "", client: str | None = None) -> str:
        """Returns the command for a Dockerfile; `SIDE` in the flags is the name of this side."""
        bench, machine = self.bench, self.machines[self.turn % len(self.machines)]
        options, client = bench.lab.options, bench.row.client if client is None else client
        context, flags = context or bench.folder("empty"), flags.replace("SIDE", self.name)
        file = bench.folder("files/" + hashlib.sha256(str(context).encode()).hexdigest()) / "Dockerfile"
        if not file.exists() or file.read_text() != text:
            file.write_text(text)
        if client == "buildctl":
            return (f"{options.buildctl} {machine.client_flags} build --progress plain --frontend dockerfile.v0"
                    f" --local context={context} --local dockerfile={file.parent} {flags}")
        if (client, self.name) == ("own", OURS):
            return f"{options.peerbuild} build {machine.client_flags} --progress plain -f {file} {flags} {context}"
        return f"{options.buildx} --builder {machine.builder(client)} build --progress plain -f {file} {flags} {context}"

    def build(self, text: str, context: Path | str | None = None, flags: str = "", client: str | None = None) -> str:
        self.output = self.bench.lab.call(self.command(text, context, flags, client))
        return self.output

    def build_everywhere(self, text: str, context: Path | None = None, flags: str = "") -> None:
        for self.turn in range(len(self.machines)):
            self.build(text, context, flags)

    def settle(self) -> None:
        """Waits for the daemons' background work, and for their disks."""
        for _ in range(50):
            before = sum(machine.cpu_seconds() for machine in self.machines)
            time.sleep(0.08)
            if sum(machine.cpu_seconds() for machine in self.machines) - before < 0.008:
                break
        shell("sync -f " + " ".join(str(machine.root) for machine in self.machines))


class Bench:
    row: Row

    def __init__(self, lab: Lab, results: Path) -> None:
        self.lab, self.results, self.row_count = lab, results, 0
        self.sides: dict[str, Side] = {}
        self.pool = ("", "")
        # What the daemons of the pool have already got.
        self.known: set[str] = set()
        self.pushed: set[str] = set()
        self.archives: dict[str, tuple[bytes, list[slice]]] = {}

    def run(self, row: Row) -> None:
        self.row, self.row_count = row, self.row_count + 1
        row.work(self)
        if row.pool in ("outputs", FRESH):
            self.free_registry()

    # Inputs

    def folder(self, name: str) -> Path:
        path = self.lab.work / "in" / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def tree(self, name: str, copy: str = "") -> Path:
        """Returns a context.

        `small` has 450 files of 3 MB in all, `app` 5,600 of 75 MB, `headers` 15,000 of 140 MB, `many` 100,000 of 100 MB,
        and `large` one of 300 MB.
        """
        path, inputs = self.folder(name + copy), self.lab.inputs
        if not any(path.iterdir()):
            scripts = {"large": f"cp {inputs}/large .", "small": f"tar -xf {inputs}/app.tar ./util",
                       "headers": f"tar -xf {inputs}/headers.tar --strip-components 4 ./usr/include/boost"}
            shell(f"cd {path}; " + scripts.get(name, f"tar -xf {inputs}/{name}.tar"))
            # An archive has whole seconds, which a checkout does not.
            for file in path.rglob("*"):
                nanoseconds = file.lstat().st_mtime_ns // 10**9 * 10**9 + 123_456_789
                os.utime(file, ns=(nanoseconds, nanoseconds), follow_symlinks=False)
        return path

    def write_new_archive(self, name: str, target: Path) -> None:
        """Archives a context with letters swapped, so that no daemon has its files and it compresses as before."""
        if name not in self.archives:
            whole = output("tar", "-C", self.tree(name), "-c", ".")
            with tarfile.open(fileobj=io.BytesIO(whole)) as members:
                self.archives[name] = whole, [slice(file.offset_data, file.offset_data + file.size) for file in members]
        a, b, c, d = random.sample(b"etaoinsrl", 4)
        table, data = bytes.maketrans(bytes([a, b, c, d]), bytes([b, a, d, c])), bytearray(self.archives[name][0])
        for content in self.archives[name][1]:
            data[content] = data[content].translate(table)
        target.write_bytes(data)

    @property
    def registry(self) -> str:
        return {"far": SECURE_REGISTRY, "token": TOKEN_REGISTRY}.get(self.row.place, REGISTRY)

    def upload(self, image: str, reference: str) -> None:
        shell(f"skopeo copy --dest-tls-verify=false oci:{self.lab.inputs}/images/{image} docker://{REGISTRY}/{reference}")

    def base(self, name: str = "debian") -> str:
        """Returns the reference of a base image; a small one replaces Debian where the daemons are new in each round."""
        if name == "debian" and self.row.pool == FRESH and self.row.name != "one-shot":
            name = "slim"
        if name not in self.pushed:
            self.pushed.add(name)
            self.upload(name, f"base:{name}")
            # Otherwise buildkitd would upload the layers that PeerBuild mounts.
            for side in OURS, THEIRS:
                shell(f"cd {self.lab.work}/registry/docker/registry/v2/repositories; mkdir -p out/{side};"
                      f" cp -r base/_layers out/{side}")
        return f"{self.registry}/base:{name}"

    def push(self, more: str = "", tag: str = "latest") -> str:
        return f"-o type=image,name={self.registry}/out/SIDE:{tag},push=true{more}"

    def free_registry(self) -> None:
        store = self.lab.work / "registry/docker/registry/v2"
        bases = {path.name for path in store.glob("repositories/base/_layers/sha256/*")}
        for blob in store.glob("blobs/sha256/*/*/data"):
            if blob.stat().st_size > 5e6 and blob.parent.name not in bases:
                blob.unlink()

    # Daemons

    def close(self) -> None:
        sides, self.sides, self.pool, self.known = self.sides, {}, ("", ""), set()
        for side in sides.values():
            side.close()

    def start(self, base: str = "debian", runtime: str = "") -> None:
        """Starts daemons unless those of the last row serve, and lets each run a step on the image `base`."""
        if self.pool != (self.row.pool, self.row.place):
            self.close()
            self.pool = self.row.pool, self.row.place
            self.sides = {name: Side(self, name, runtime) for name in (THEIRS, OURS)}

        def warm(side: Side) -> None:
            for side.turn in range(len(side.machines)):
                if side.turn:
                    side.build(f"FROM {image}\n", flags="-o type=tar,dest=/dev/null", client="buildctl")
                side.build(f"FROM {image}\nRUN echo {unique()}\n", client="buildctl")

        if base and base not in self.known:
            self.known.add(base)
            image = self.base(base)
            self.each(warm)
        for side in self.sides.values():
            for machine in side.machines:
                machine.builder(self.row.client)

    def each(self, work: Callable[[Side], Value]) -> list[Value]:
        """Does untimed work on both sides at once."""
        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(work, self.sides.values()))

    # Measurements

    def record(self, name: str, side: str, **figures: float) -> None:
        with self.results.open("a") as file:
            print(json.dumps({"row": name, "side": side, **figures}), file=file)

    def rounds(self, usual: int) -> Iterator[list[str]]:
        """Yields the order of the sides, which changes with each round and from row to row."""
        for number in range(self.lab.options.rounds or usual):
            yield [OURS, THEIRS] if (number + self.row_count) % 2 else [THEIRS, OURS]

    def measure(self, side: Side, work: Callable[[Side], object], part: str = "") -> None:
        """`part` names one of several measurements of a row."""
        side.settle()
        for machine in side.machines:
            machine.reset_peak_memory()
        began = time.monotonic()
        work(side)
        seconds = time.monotonic() - began
        side.settle()
        name = re.sub(r"^[^.@]+", rf"\g<0>-{part}", self.row.name) if part else self.row.name
        self.record(name, side.name, seconds=seconds, megabytes=max(machine.peak_megabytes() for machine in side.machines))

    def race(self, usual: int, text: str, context: Path | str | None = None, flags: str = "",
             change: Callable[[str], object] = lambda text: None, part: str = "") -> str:
        """Times a Dockerfile in which `NEW` is another word in each round, and returns its last version."""
        for order in self.rounds(usual):
            current = text.replace("NEW", unique())
            change(current)
            for name in order:
                side = self.sides[name]
                side.turn += 1
                command = side.command(current, context, flags)
                self.measure(side, lambda side: setattr(side, "output", self.lab.call(command)), part)
        return current

    # Comparisons

    def compare(self, outputs: list[Value]) -> None:
        self.record(self.row.name, "same" if all(outputs) and outputs[0] == outputs[1] else "different")

    def compare_files(self, text: str, context: Path | str | None = None, flags: str = "") -> None:
        """Compares what a further step sees in /app."""
        text += f"\nRUN cd /app && echo sum=$( {LISTING}) # {unique()}\n"
        self.compare(self.each(lambda side: re.findall(r"sum=(\w{32})", side.build(text, context, flags))[:1]))

    def unpacked(self, script: str) -> str:
        """Returns the digest of the directory `app` that a script makes."""
        folder = self.folder(unique())
        return shell(f"cd {folder}; {script}; (cd app; {LISTING}); rm -r {folder}")

    def compare_images(self, tag: str = "latest", architecture: str = "") -> None:
        """Compares /app in the pushed images."""
        def manifest(url: str) -> Any:
            accepted = [OCI + "index.v1+json", OCI + "manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"]
            with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": ", ".join(accepted)})) as response:
                return json.load(response)

        def digest(side: str) -> str:
            repository = f"http://{REGISTRY}/v2/out/{side}"
            image = manifest(f"{repository}/manifests/{tag}")
            for entry in image.get("manifests", []):
                if "layers" not in image and architecture in ("", entry["platform"]["architecture"]):
                    image = manifest(f"{repository}/manifests/{entry['digest']}")
            return self.unpacked("; ".join(
                f"curl -fso layer {repository}/blobs/{layer['digest']}; tar --numeric-owner -xf layer" for layer in image["layers"]))

        self.compare([digest(OURS), digest(THEIRS)])


def edit(context: Path) -> Path:
    (context / "changed").write_text(unique())
    return context
