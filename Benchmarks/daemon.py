"""Runs commands, and compares the files of images."""
import hashlib
import os
import shlex
import subprocess
import sys
import tarfile
import time
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent / "scripts"
START_SECONDS = 60


def run(*command):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, errors="replace")
    if done.returncode:
        sys.exit(f"bench: {shlex.join(map(str, command))} failed:\n{done.stderr[-2000:]}")
    return done


def wait_for(condition, what):
    deadline = time.monotonic() + START_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"bench: {what} did not happen within {START_SECONDS} s")
        time.sleep(0.05)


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
