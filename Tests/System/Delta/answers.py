"""Compares what `peerbuild explain`, `diff` and `waste` say about random histories of file trees with the unpacked images.

Each version is built with and without `delta`. Needs what histories.py needs.
"""
import argparse
import hashlib
import json
import os
import random
import stat
import sys
import tarfile
import tempfile
from pathlib import Path

from histories import BASE, command, run, write_capabilities

VERSIONS = 3


def tree(layout):
    """Returns what each path of an image is, the paths that have hard links, and the size of all files."""
    with tempfile.TemporaryDirectory(dir=layout.parent) as folder:
        run("umoci", "raw", "unpack", "--image", f"{layout}:latest", f"{folder}/root")
        facts, linked, sizes = {}, set(), {}
        for directory, folders, names in os.walk(f"{folder}/root"):
            for path in (Path(directory, name) for name in folders + names):
                status, name = path.lstat(), str(path.relative_to(folder))
                content = os.readlink(path) if path.is_symlink() else None
                if stat.S_ISREG(status.st_mode):
                    if status.st_ino not in sizes:
                        sizes[status.st_ino] = (status.st_size, hashlib.md5(path.read_bytes()).digest())
                    content = sizes[status.st_ino]
                if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
                    linked.add(name)
                attributes = {key: os.getxattr(path, key, follow_symlinks=False) for key in os.listxattr(path, follow_symlinks=False)}
                facts[name] = (status.st_mode, status.st_uid, status.st_gid, content, attributes)
    return facts, linked, sum(size for size, _ in sizes.values())


def layer_sizes(layout):
    def blob(descriptor):
        return layout / "blobs" / descriptor["digest"].replace(":", "/")

    manifest = json.loads(blob(json.loads((layout / "index.json").read_text())["manifests"][0]).read_text())
    sizes = []
    for layer in manifest["layers"]:
        with tarfile.open(blob(layer)) as archive:
            sizes.append(sum(member.size for member in archive if member.isreg()))
    return sizes


def expect(what, found, wanted):
    if found != wanted:
        sys.exit(f"{what}: {found}, not {wanted}")


def check_difference(what, answer, before, after):
    (old, old_linked, old_size), (new, new_linked, new_size) = before, after
    added, removed = ([name for name in one.keys() - other.keys() if not stat.S_ISDIR(one[name][0])] for one, other in [(new, old), (old, new)])
    found = [int(answer.get(key, 0)) for key in ("bytes", "added", "removed")]
    expect(f"{what}, bytes, added and removed", found, [new_size - old_size, len(added), len(removed)])
    changed = {name for name in old.keys() & new.keys() if old[name] != new[name]}
    # The size of a file counts at one of its names, so a name also changes when it gains or loses that place.
    relinked = {name for name in (old_linked | new_linked) & old.keys() & new.keys() if name.startswith("root/t/")}
    if not len(changed) <= int(answer.get("changed", 0)) <= len(changed | relinked):
        sys.exit(f"{what}: {answer}, but these have changed: {sorted(changed)}")


def check(seed, base, options, work):
    def ask(*arguments):
        return json.loads(run(options.peerbuild, *arguments, "-H", options.address, "--format", "json").stdout)

    rng, name, previous = random.Random(seed), f"{options.registry}/answers{seed}", {}
    steps = [[command(rng) for _ in range(rng.randint(2, 8))] for _ in range(rng.randint(1, 3))]
    steps[0].insert(0, "yes | head -c 300000 >/large; touch -d @9 /large")
    for version in range(VERSIONS):
        step = rng.choice(steps)
        start = rng.randrange(1, len(step) + 1)
        step[start:start + rng.randrange(3)] = [command(rng) for _ in range(rng.randint(1, 4))]
        write_capabilities(work / "context/program.tar", rng)
        (work / "context/Dockerfile").write_text(
            f"FROM {base}\nWORKDIR /t\n" + "".join(f"RUN exec 2>/dev/null; {'; '.join(step + ['true'])}\n" for step in steps) + "ADD program.tar /\n")
        written = None
        for kind, flags in [("ordinary", ""), ("delta", ",delta=true")]:
            what, layout = f"seed {seed}, version {version}, {kind}", work / f"{kind}{version}"
            run(*options.build, "--build-arg", "SOURCE_DATE_EPOCH=1000", "--metadata-file", work / "metadata", work / "context",
                "--output", f"type=image,name={name}:{kind},push=true,rewrite-timestamp=true{flags}")
            image = f"{name}@{json.loads((work / 'metadata').read_text())['containerimage.digest']}"
            run("skopeo", "copy", "--src-tls-verify=false", f"docker://{image}", f"oci:{layout}:latest")
            files, layers, report = tree(layout), layer_sizes(layout), ask("explain")
            written = written or layers
            sizes = [int(step["bytesAdded"]) for step in report["vertices"] if "] RUN " in step["name"] or "] ADD " in step["name"]]
            expect(f"{what}, the steps' sizes", sizes, written[-len(steps) - 1:])
            for source in ([], ["--pull"]):
                waste = ask("waste", image, *source)
                expect(f"{what}, waste {source}", [int(waste["bytes"]), int(waste.get("hiddenBytes", 0))], [sum(layers), sum(layers) - files[2]])
                if kind in previous:
                    check_difference(f"{what}, diff {source}", ask("diff", previous[kind][0], image, *source), previous[kind][1], files)
            if kind in previous:
                check_difference(f"{what}, diff from a layout", ask("diff", previous[kind][2], image), previous[kind][1], files)
            same = ask("diff", image, layout)
            expect(f"{what}, diff with its own layout", sorted(same.keys() - {"notes"}), ["first", "second"])
            previous[kind] = (image, files, layout)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("peerbuild", "address", "image"):
        parser.add_argument(name)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, help="the number of histories")
    options = parser.parse_args()
    options.registry = options.image.split("/")[0]
    options.build = [options.peerbuild, "build", "-H", options.address, "--progress", "quiet", "--provenance=false"]
    base = f"{options.registry}/answers-base{options.first}"
    for seed in range(options.first, options.first + options.count):
        with tempfile.TemporaryDirectory(prefix="peerbuild-") as folder:
            work = Path(folder)
            (work / "context").mkdir()
            if seed == options.first:
                (work / "context/Dockerfile").write_text(f"FROM {options.image}\nRUN {BASE}\n")
                run(*options.build, "--push", "-t", base, work / "context")
            check(seed, base, options, work)
    print(f"{options.count} histories, {options.count * VERSIONS * 2} images with equal answers")


if __name__ == "__main__":
    main()
