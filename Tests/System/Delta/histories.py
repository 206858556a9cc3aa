"""Exports random histories of file trees with and without `delta`, and compares what real tools unpack.

Each version changes a few commands of the previous one. umoci unpacks both images; with --runtime, they are also pulled
and run. Needs root, skopeo and umoci, a node, and a registry with a BusyBox image.
"""
import argparse
import hashlib
import io
import json
import os
import random
import shlex
import stat
import struct
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

VERSIONS = 10
# Hard links, other types and directories for the steps to replace, in the base image.
BASE = ("mkdir -p /t/a/a /t/a/b /t/b; cd /t; echo 1 >a/c; ln a/c b/a; ln a/c c; echo 2 >a/a/a; echo 3 >a/b/c; "
        "ln -s a/a a-b; chown 7:7 a/b; chmod 700 b")
LISTING = ("cd /t; find . | sort | while read p; do stat -c '%N %f %u %g %Y' $p; if [ -f $p -a ! -L $p ]; then "
           "md5sum $p; find . -inum $(stat -c %i $p) | sort; fi; done; md5sum /large*")


def run(*command):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=300)
    if done.returncode:
        sys.exit(f"{shlex.join(map(str, command))} failed:\n{done.stderr[-2000:]}")
    return done


def command(rng):
    def path():
        return "/".join(rng.choices(["a", "b", "c", "a-b"], k=rng.randint(1, 3)))

    name, other = path(), path()
    make = f"mkdir -p $(dirname {name}); rm -rf {name};"
    return rng.choice([
        f"{make} yes {rng.randrange(3)} | head -c {rng.choice([0, 10, 9000, 30000])} >{name}", f"{make} mkdir {name}",
        f"{make} echo x >{name}; ln {name} {other}", f"{make} ln {other} {name}", f"{make} ln -s {other} {name}",
        f"{make} mkfifo {name}", f"rm -rf {name}", f"mv {name} {other}", f"[ -f {name} ] && echo more >>{name}",
        f"chmod {rng.choice(['755', '600', '4711', '1777'])} {name}", f"chown -h {rng.randrange(3)}:{rng.randrange(3)} {name}",
        f"touch -c -d @{rng.choice([5, 500, 2_000_000_000])} {name}"])


def write_capabilities(path, rng):
    """Writes an archive with a file that may have a capability."""
    with tarfile.open(path, "w", format=tarfile.PAX_FORMAT) as archive:
        member = tarfile.TarInfo("program")
        member.size = 1
        if bit := rng.randrange(3):
            member.pax_headers["SCHILY.xattr.security.capability"] = struct.pack("<5I", 0x02000001, bit, 0, 0, 0).decode()
        archive.addfile(member, io.BytesIO(b"x"))


def unpacked(layout):
    """Returns the runtime configuration and all facts about the files of an image."""
    with tempfile.TemporaryDirectory(dir=layout.parent) as folder:
        run("umoci", "raw", "unpack", "--image", f"{layout}:latest", f"{folder}/root")
        facts, inodes = {}, {}
        for directory, folders, names in os.walk(f"{folder}/root"):
            for path in (Path(directory, name) for name in folders + names):
                status, name = path.lstat(), str(path.relative_to(folder))
                if status.st_ino in inodes:
                    facts[name] = inodes[status.st_ino]
                    facts[name][-1].add(name)
                    continue
                content = (hashlib.md5(path.read_bytes()).hexdigest() if stat.S_ISREG(status.st_mode)
                           else os.readlink(path) if path.is_symlink() else None)
                attributes = {key: os.getxattr(path, key, follow_symlinks=False) for key in os.listxattr(path, follow_symlinks=False)}
                facts[name] = inodes[status.st_ino] = (
                    status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, content, attributes, {name})

    def read(descriptor):
        return json.loads((layout / "blobs" / descriptor["digest"].replace(":", "/")).read_text())

    manifests = json.loads((layout / "index.json").read_text())["manifests"]
    config = read(read(next(entry for entry in manifests if entry.get("annotations")))["config"])
    if len(config.pop("rootfs")["diff_ids"]) != sum(not entry.get("empty_layer") for entry in config.pop("history")):
        sys.exit(f"the history of {layout.name} does not match its layers")
    return {**facts, "the configuration": config}


def check(seed, base, options, work):
    """Runs one history, and returns the number of its versions that have kept layers."""
    rng, kept = random.Random(seed), 0
    steps = [[command(rng) for _ in range(rng.randint(2, 8))] for _ in range(rng.randint(1, 3))]
    flags = rng.choice(["", ",rewrite-timestamp=true", ",rewrite-timestamp=true"])
    name = f"{options.registry}/history{seed}"
    for version in range(VERSIONS):
        for _ in range(rng.randint(1, 3)):
            step = rng.choice(steps)
            start = rng.randrange(len(step) + 1)
            step[start:start + rng.randrange(2)] = [command(rng) for _ in range(rng.randrange(3))]
        if version % 3 == 0:
            write_capabilities(work / "context/program.tar", rng)
        # The large file keeps its content and its time, so its layer is worth keeping.
        steps[0][:0] = [] if version else ["yes | head -c 300000 >/large; touch -d @9 /large"]
        (work / "context/Dockerfile").write_text(
            f"FROM {base}\nWORKDIR /t\nENV VERSION={version // 4}\n"
            + "".join(f"RUN exec 2>/dev/null; {'; '.join(step + ['true'])}\n" for step in steps) + "ADD program.tar /\n")
        log = run(*options.build, "--build-arg", "SOURCE_DATE_EPOCH=1000", work / "context",
                  "--output", f"type=image,name={name}:latest,push=true,delta=true{flags}",
                  "--output", f"type=image,name={name}:ordinary,push=true{flags}").stderr
        if version and "exporting all layers" in log and "worth keeping" not in log:
            sys.exit(f"seed {seed}, version {version}: the previous image was refused:\n{log}")
        kept += "exporting all layers" not in log
        for tag in ["latest", "ordinary"]:
            run("skopeo", "copy", "--src-tls-verify=false", f"docker://{name}:{tag}", f"oci:{work}/{tag}:latest")
        ours, wanted = unpacked(work / "latest"), unpacked(work / "ordinary")
        for path in sorted(ours.keys() | wanted.keys()):
            if ours.get(path) != wanted.get(path):
                sys.exit(f"seed {seed}, version {version}: {path} is {ours.get(path)}, not {wanted.get(path)}")
    for runtime in options.runtime:
        listings = [run(*shlex.split(runtime), f"{name}:{tag}", "sh", "-c", LISTING + "; true").stdout for tag in ["latest", "ordinary"]]
        if listings[0] != listings[1] or not listings[0]:
            sys.exit(f"seed {seed}: {runtime} shows\n{listings[0]}\nand not\n{listings[1]}")
    return kept


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("peerbuild", help="the executable")
    parser.add_argument("address", help="the node's address")
    parser.add_argument("image", help="the BusyBox image, in the registry that gets the images")
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, help="the number of histories")
    parser.add_argument("--runtime", action="append", default=[], metavar="COMMAND",
                        help="also run each last version, as with 'docker run --rm'")
    options = parser.parse_args()
    options.registry = options.image.split("/")[0]
    options.build = [options.peerbuild, "build", "-H", options.address, "--progress", "plain", "--provenance=false"]
    base, kept = f"{options.registry}/history-base{options.first}", 0
    for seed in range(options.first, options.first + options.count):
        with tempfile.TemporaryDirectory(prefix="peerbuild-") as folder:
            work = Path(folder)
            (work / "context").mkdir()
            if seed == options.first:
                (work / "context/Dockerfile").write_text(f"FROM {options.image}\nRUN {BASE}\n")
                run(*options.build, "--push", "-t", base, work / "context")
            kept += check(seed, base, options, work)
    print(f"{options.count} histories, {options.count * VERSIONS} equal trees, {kept} with kept layers")
    sys.exit(kept < options.count * VERSIONS // 3)


if __name__ == "__main__":
    main()
