"""The four projects of `scripts/bench mounts commits`, their base images, and the mirror of their packages.

The programs and packages are real, from Debian and PyPI. The commits are generated: each one changes a source file, and
every third one of a project adds a dependency.
"""
import hashlib
import http.server
import json
import re
import shutil
import tarfile
import tempfile
import time
import tomllib
import zipfile
from pathlib import Path

from images import write_layout
from inputs import download, layer, unpack
from processes import run

# Steps cannot reach the loopback addresses of their node.
SERVER = "198.51.100.1"
MIRROR_BYTES_PER_SECOND, MIRROR_DELAY_SECONDS = 20e6 / 8, 0.05
PACKAGE_SUFFIXES = (".deb", ".zip", ".crate", ".whl")
# For each project: the Debian packages of its base image, its first dependencies, and those that commits add.
TOOLS = {"apt": [], "go": ["golang-go"], "cargo": ["cargo-web"], "uv": ["python3"]}
FIRST = {"apt": ["curl"], "cargo": [], "uv": ["httpie==3.2.4"],
         "go": ["github.com/google/renameio/v2", "github.com/pkg/diff", "golang.org/x/sys", "golang.org/x/term",
                "mvdan.cc/editorconfig"]}
ADDED = {"apt": ["jq", "less", "file", "rsync"], "cargo": ["itoa", "ryu", "fnv", "semver"],
         "uv": ["six==1.17.0", "click==8.1.8", "attrs==25.3.0", "pyyaml==6.0.2"],
         "go": ["github.com/google/uuid", "github.com/pkg/errors", "github.com/spf13/pflag", "github.com/google/btree"]}
SOURCE_PACKAGES = ["golang-mvdan-sh-dev", "golang-github-google-renameio-dev", "golang-github-pkg-diff-dev",
                   "golang-mvdan-editorconfig-dev", "librust-pulldown-cmark-dev",
                   *(f"golang-github-{path.partition('/')[2].replace('/', '-')}-dev" for path in ADDED["go"]),
                   *(f"librust-{name}-dev" for name in ADDED["cargo"])]
GO_MOUNTS = "--mount=type=cache,target=/root/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build"
CARGO_MOUNTS = "--mount=type=cache,target=/root/.cargo/registry --mount=type=cache,target=/src/target"
# For each project: the file with its dependencies, the file that commits edit, and its Dockerfile after FROM.
PROJECTS = {
    "apt": ("packages", "entrypoint.sh", f"""
RUN rm /etc/apt/apt.conf.d/* /etc/apt/sources.list* -rf && echo 'deb [trusted=yes] http://{SERVER}/apt ./' >/etc/apt/sources.list
COPY packages /
RUN --mount=type=cache,target=/var/cache/apt,sharing=locked --mount=type=cache,target=/var/lib/apt,sharing=locked \\
    apt-get update && apt-get install -y --no-install-recommends $(cat /packages)
COPY . /app"""),
    "go": ("go.mod", "cmd/shfmt/main.go", f"""
ENV GOPROXY=http://{SERVER}/go GOSUMDB=off GOFLAGS=-mod=mod CGO_ENABLED=0
WORKDIR /src
COPY go.mod .
RUN {GO_MOUNTS} go mod download
COPY . .
RUN {GO_MOUNTS} go build -v -o /shfmt ./cmd/shfmt 2>&1 | sed 's/^/Compiling /' && /shfmt --version
FROM scratch
COPY --from=0 /shfmt /"""),
    "cargo": ("Cargo.toml", "src/main.rs", f"""
WORKDIR /src
COPY . .
RUN {CARGO_MOUNTS} cargo build --bins && cp target/debug/pulldown-cmark /
FROM scratch
COPY --from=0 /pulldown-cmark /"""),
    "uv": ("requirements.txt", "httpie/core.py", f"""
COPY requirements.txt /
RUN --mount=type=cache,target=/root/.cache/uv \\
    uv pip install --link-mode copy --no-index --find-links http://{SERVER}/wheels/ --target /packages -r /requirements.txt
COPY . /app
RUN cd /app && PYTHONPATH=/packages python3 -m httpie --version"""),
}


def download_debs(base, packages, folder):
    """Downloads what a Debian tree needs to install the packages."""
    (folder / "partial").mkdir(parents=True)
    run("apt-get", "install", "--yes", "--download-only", "--no-install-recommends", "-o", "Dir::Cache::pkgcache=",
        "-o", f"Dir::State::status={base}/var/lib/dpkg/status", "-o", f"Dir::Cache::archives={folder}", *packages)
    return sorted(folder.glob("*.deb"))


def module_version(path):
    """Debian's packages of Go modules have no versions."""
    return "v2.0.0" if path.endswith("/v2") else "v0.1.0"


def requirement(path):
    return f"require {path} {module_version(path)}\n"


def publish_module(modules, path, mirror):
    source = (modules / path.removesuffix("/v2")).resolve(strict=True)
    folder, version = mirror / path / "@v", module_version(path)
    folder.mkdir(parents=True)
    (folder / f"{version}.info").write_text(json.dumps({"Version": version}))
    (folder / f"{version}.mod").write_text(f"module {path}\ngo 1.18\n")
    with zipfile.ZipFile(folder / f"{version}.zip", "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        archive.write(folder / f"{version}.mod", f"{path}@{version}/go.mod")
        for file in sorted(source.rglob("*")):
            if file.suffix in (".go", ".s") and file.is_file():
                archive.write(file, f"{path}@{version}/{file.relative_to(source)}")


def publish_crate(source, mirror):
    """Adds a crate to a sparse registry."""
    manifest = tomllib.loads((source / "Cargo.toml").read_text())
    name, version = manifest["package"]["name"], manifest["package"]["version"]
    crate = mirror / f"{name}-{version}.crate"
    with tarfile.open(crate, "w:gz", dereference=True) as archive:
        archive.add(source, crate.stem)
    dependencies = [
        {"name": key, "req": entry["version"], "features": entry.get("features", []), "package": entry.get("package"),
         "optional": entry.get("optional", False), "default_features": entry.get("default-features", True), "kind": kind}
        for table, kind in [("dependencies", "normal"), ("build-dependencies", "build")]
        for key, entry in manifest.get(table, {}).items()]
    index = mirror / (f"3/{name[0]}" if len(name) == 3 else f"{name[:2]}/{name[2:4]}") / name
    index.parent.mkdir(parents=True, exist_ok=True)
    with index.open("a") as file:
        print(json.dumps({"name": name, "vers": version, "deps": dependencies, "features": manifest.get("features", {}),
                          "cksum": hashlib.sha256(crate.read_bytes()).hexdigest()}), file=file)


def make_projects(inputs):
    """Makes the directory `inputs`, unless it exists: `images`, `mirror` and `sources`."""
    if inputs.exists():
        return
    inputs.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=inputs.parent) as folder:
        work = Path(folder)
        made, debian, library = work / "made", work / "debian", work / "library"
        mirror, sources = made / "mirror", made / "sources"
        # The mount namespace keeps /dev and /sys out of the temporary directory, even if mmdebstrap is killed.
        run("unshare", "--mount", "mmdebstrap", "--variant=minbase", "bookworm", debian)
        unpack(*download(["uv==0.8.22"], work / "uv-wheel"), work / "uv-files")
        lowest = layer(debian)
        for name, packages in TOOLS.items():
            tools = work / name
            for package in download_debs(debian, packages, work / f"{name}-debs"):
                run("dpkg-deb", "--extract", package, tools)
            # What the packages' scripts and the merged /usr would have done.
            for top in "bin", "sbin", "lib", "lib64":
                if (tools / top).is_dir():
                    run("sh", "-ec", 'cp -a "$0/$1" "$0/usr" && rm -r "$0/$1"', tools, top)
            if name == "cargo":
                (tools / "usr/bin/cc").symlink_to("gcc")
            if name == "uv":
                shutil.copy(next((work / "uv-files").glob("*/scripts/uv")), tools / "usr/bin")
            config = {"Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]}
            write_layout(made / "images" / name, [lowest] + ([layer(tools)] if packages else []), config)

        download_debs(debian, FIRST["apt"] + ADDED["apt"], mirror / "apt")
        run("sh", "-ec", 'cd "$0" && apt-ftparchive packages . >Packages', mirror / "apt")
        (sources / "apt").mkdir(parents=True)
        (sources / "apt/packages").write_text("".join(f"{name}\n" for name in FIRST["apt"]))

        for package in download_debs(debian, SOURCE_PACKAGES, work / "library-debs"):
            if package.name.startswith(("golang-", "librust-")):
                run("dpkg-deb", "--extract", package, library)
        modules, crates = library / "usr/share/gocode/src", library / "usr/share/cargo/registry"
        for path in FIRST["go"] + ADDED["go"]:
            publish_module(modules, path, mirror / "go")
        shutil.copytree(next((modules / "mvdan.cc/sh").rglob("go.mod")).parent, sources / "go")
        (sources / "go/go.sum").unlink(missing_ok=True)
        (sources / "go/go.mod").write_text(
            "module mvdan.cc/sh/v3\ngo 1.18\n" + "".join(map(requirement, FIRST["go"])))

        (mirror / "crates").mkdir()
        (mirror / "crates/config.json").write_text(json.dumps({"dl": f"http://{SERVER}/crates/{{crate}}-{{version}}.crate"}))
        for crate in sorted(crates.iterdir()):
            publish_crate(crate, mirror / "crates")
        shutil.copytree(next(crates.glob("pulldown-cmark-0*")), sources / "cargo")
        (sources / "cargo/Cargo.lock").unlink(missing_ok=True)
        manifest = sources / "cargo/Cargo.toml"
        manifest.write_text(re.sub(r"^\[dev-dependencies\..*?(?=^\[|\Z)", "", manifest.read_text(), flags=re.M | re.S))
        (sources / "cargo/.cargo").mkdir()
        (sources / "cargo/.cargo/config.toml").write_text(
            f'source.crates-io.replace-with = "mirror"\nsource.mirror.registry = "sparse+http://{SERVER}/crates/"\n')

        run("pip", "download", "--only-binary", ":all:", "--python-version", "3.11", "--dest", mirror / "wheels",
            *FIRST["uv"], *ADDED["uv"])
        unpack(next((mirror / "wheels").glob("httpie-*")), sources / "uv")
        (sources / "uv/requirements.txt").write_text("".join(f"{name}\n" for name in FIRST["uv"]))
        made.rename(inputs)


def commit(name, number, folder):
    """Changes the sources of a project; `number` counts its commits from 0."""
    manifest, source, _ = PROJECTS[name]
    edit = {"go": f"\nfunc init() {{ os.Getenv(\"COMMIT_{number}\") }}\n",
            "cargo": f"\n#[used] static COMMIT_{number}: u32 = {number};\n"}.get(name, f"\nCOMMIT={number}\n")
    with (folder / source).open("a") as file:
        file.write(edit)
    if number % 3 or not 0 < number // 3 <= len(ADDED[name]):
        return
    added = ADDED[name][number // 3 - 1]
    with (folder / manifest).open("a") as file:
        file.write({"go": requirement(added), "cargo": f'\n[dependencies.{added}]\nversion = "*"\n'}.get(name, f"{added}\n"))
    if name == "go":
        (folder / source).with_name(f"commit{number}.go").write_text(f'package main\n\nimport _ "{added}"\n')


class Mirror(http.server.ThreadingHTTPServer):
    """Serves a directory over a slow link, and keeps the paths of the requests and the number of packages sent."""

    def __init__(self, directory):
        super().__init__((SERVER, 80), lambda *arguments: MirrorHandler(*arguments, directory=directory))
        self.paths, self.packages = [], []
        self.busy_until = 0


class MirrorHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        self.server.paths.append(self.path)

    def end_headers(self):
        if self.path.endswith(PACKAGE_SUFFIXES):
            self.send_header("Cache-Control", "max-age=31536000, immutable")
        time.sleep(MIRROR_DELAY_SECONDS)
        super().end_headers()

    def copyfile(self, source, output):
        if self.path.endswith(PACKAGE_SUFFIXES):
            self.server.packages.append(self.path)
        while data := source.read(1 << 16):
            # All connections share the link.
            self.server.busy_until = max(self.server.busy_until, time.monotonic()) + len(data) / MIRROR_BYTES_PER_SECOND
            time.sleep(max(0, self.server.busy_until - time.monotonic()))
            try:
                output.write(data)
            except ConnectionError:
                return
