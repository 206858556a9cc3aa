"""Runs commands and servers. A failure ends the benchmark."""
import contextlib
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"
START_SECONDS = 60


def run(*command: object) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, errors="replace")
    if done.returncode:
        sys.exit(f"bench: {shlex.join(map(str, command))} failed:\n{done.stderr[-2000:]}")
    return done


def output(*command: object) -> bytes:
    return subprocess.check_output([str(word) for word in command])


def succeeds(*command: object) -> bool:
    return subprocess.run([str(word) for word in command], capture_output=True).returncode == 0


def wait_for(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + START_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"bench: {what} did not happen within {START_SECONDS} s")
        time.sleep(0.05)


def start(stack: contextlib.ExitStack, log: Path, command: Sequence[object], *probe: object) -> subprocess.Popen[bytes]:
    """Starts a server that runs until `stack` closes, and waits until the command `probe` succeeds."""
    with open(log, "w") as file:
        process = subprocess.Popen([str(word) for word in command], stdout=file, stderr=file)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    wait_for(lambda: process.poll() is not None or succeeds(*probe), f"the start of {log.stem}")
    if process.poll() is not None:
        sys.exit(f"bench: {log.stem} did not start:\n{log.read_text()[-2000:]}")
    return process
