"""Makes the archives, images and repository that the rows use."""
import argparse
import io
import random
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from images import write_layout
from processes import output, run

PATH: list[str] = ["PATH=/usr/local/go/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
FRONTEND: dict[str, object] = {"Entrypoint": ["/bin/frontend"], "Labels": {
    "moby.buildkit.frontend.network.none": "true",
    "moby.buildkit.frontend.caps": ",".join(
        "moby.buildkit.frontend." + name for name in ("inputs", "subrequests", "contexts", "gitquerystring"))}}
SCAN = """{
    echo '{"_type": "https://in-toto.io/Statement/v0.1", "predicateType": "https://spdx.dev/Document", "predicate":'
    HOME=/tmp SYFT_CHECK_FOR_APP_UPDATE=false syft scan -q "dir:$BUILDKIT_SCAN_SOURCE" -o spdx-json
    echo '}'; } >"$BUILDKIT_SCAN_DESTINATION/sbom.spdx.json"
"""
# Thirteen commits, each of which changes one Go file in 200.
HISTORY = """
    mkdir tree; cd tree; tar -xf "$inputs/app.tar"; git init -qb main; git config gc.auto 0
    for commit in $(seq 0 12); do
        for file in $(git ls-files '*.go' | awk "NR % 200 == $commit"); do echo "// $commit" >>"$file"; done
        git add -Af; git -c user.name=bench -c user.email=bench@example.com commit -qm "$commit"
    done
    git gc -q; git clone -q --bare . ../made; cd ../made
    git config uploadpack.allowFilter true; git config uploadpack.allowAnySHA1InWant true"""


def many_files(headers: Path, target: Path) -> None:
    """Writes 100,000 files of 1 kB on average, in 20,000 directories of up to seven levels."""
    text, draw, start = headers.read_bytes().replace(b"\0", b""), random.Random(6), 0
    folder: list[str] = []
    with tarfile.open(target, "w") as archive:
        for number in range(100_000):
            if number % 5 == 0:
                depth = draw.randint(1, 6) * (number % 250 > 0)
                folder = [f"package-{number // 250}", *folder[1:depth], f"lib{number // 5 % 50}"]
            member = tarfile.TarInfo("/".join([*folder, f"module-{number}.js"]))
            member.mtime, member.size = 1_700_000_000 + number, min(int(draw.lognormvariate(6.3, 1.1)), 100_000)
            start = (start + member.size) % (len(text) - 200_000)
            archive.addfile(member, io.BytesIO(text[start:start + member.size]))


def small_layers(headers: Path) -> Iterable[bytes]:
    """Yields 60 layers of 50 files."""
    with tarfile.open(headers) as source:
        members = [member for member in source if member.isreg()]
        for start in range(0, 3_000, 50):
            data = io.BytesIO()
            with tarfile.open(fileobj=data, mode="w") as archive:
                for member in members[start:start + 50]:
                    archive.addfile(member, source.extractfile(member))
            yield data.getvalue()


def prepare(options: argparse.Namespace) -> None:
    inputs = Path(options.inputs)
    (inputs / "images").mkdir(parents=True, exist_ok=True)

    def make(name: str, write: Callable[[Path], object]) -> None:
        if not (inputs / name).exists():
            print(f"bench: making {name}", file=sys.stderr)
            with tempfile.TemporaryDirectory(dir=inputs) as work:
                write(Path(work, "made"))
                shutil.move(Path(work, "made"), inputs / name)

    def script(name: str, text: str, *arguments: str) -> None:
        prefix = 'cd "$1"; inputs=$2; shift 2; '
        make(name, lambda made: run("bash", "-eo", "pipefail", "-c", prefix + text, "-", made.parent, inputs, *arguments))

    def image(name: str, *archives: str, more: Iterable[bytes] = (), config: dict[str, object] | None = None) -> None:
        make(f"images/{name}", lambda made: write_layout(
            made, [*((inputs / archive).read_bytes() for archive in archives), *more], {"Env": PATH, **(config or {})}))

    if not options.repository and not (inputs / "app.tar").exists():
        sys.exit("bench: the first run needs --repository")
    script("app.tar", 'mkdir a; git -C "$1" archive HEAD | tar -C a -x; find a -name .dockerignore -delete; tar -C a -cf made .',
           options.repository)
    script("repo.git", HISTORY)
    script("headers.tar.xz", "apt-get -q download libboost1.74-dev; ar p libboost*.deb data.tar.xz >made")
    script("headers.tar", 'xz -dc "$inputs/headers.tar.xz" >made')
    script("headers.tar.gz", 'gzip <"$inputs/headers.tar" >made')
    script("large", 'cat "$@" >made', options.buildx, options.minio, options.buildkitd, options.buildctl)
    make("many.tar", lambda made: many_files(inputs / "headers.tar", made))
    script("debian.tar", "mmdebstrap --quiet --variant=minbase --dpkgopt='path-exclude=/usr/share/man/*' bookworm - >made")
    script("busybox.tar", "mkdir -p r/bin r/tmp; cp /bin/busybox r/bin; busybox --list | grep -vx busybox |"
           " xargs -I{} ln -s busybox r/bin/{}; tar -C r -cf made .")
    script("tools.tar", r"mkdir -p r/usr/bin; cp /usr/bin/{find,seq} r/usr/bin; ldd r/usr/bin/* | grep -o '/lib\S*' |"
           " sort -u | xargs cp -L --parents -t r; tar -C r -cf made .")
    script("go.tar", "tar -C \"$1\" -chf made --hard-dereference --transform 's,^[.],usr/local/go,' .",
           output(options.go, "env", "GOROOT").decode().strip())
    script("frontend.tar", 'mkdir -p r/bin; cp "$1" r/bin/frontend; tar -C r -cf made .', options.frontend)
    script("ssh.tar", r"mkdir -p r/usr/bin; cp /usr/bin/{find,ssh-add} r/usr/bin; ldd r/usr/bin/* | grep -o '/lib\S*' |"
           " sort -u | xargs cp -L --parents -t r; tar -C r -cf made .")
    script("scanner.tar", 'mkdir -p r/usr/bin; cp "$1" r/usr/bin/syft; tar -C r -cf made .', options.syft)
    image("debian", "debian.tar")
    image("scanner", "debian.tar", "scanner.tar", config={"Entrypoint": ["/bin/sh", "-ec", SCAN]})
    for name, archive in {"slim": "tools.tar", "files": "many.tar", "headers": "headers.tar", "go": "go.tar", "ssh": "ssh.tar"}.items():
        image(name, "busybox.tar", archive)
    image("layers", "busybox.tar", more=small_layers(inputs / "headers.tar"))
    image("frontend", "frontend.tar", config=FRONTEND)
