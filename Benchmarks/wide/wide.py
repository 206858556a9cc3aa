"""Times every feature through every client, beside buildkitd, and compares the outputs.

A ROW is a shell pattern for names of the form WORK[.CLIENT][@PLACE]. The client is stock buildx unless it is named:
`connect` is buildx through `peerbuild connect`, and `own` is `peerbuild build`; buildkitd gets buildx in both. The place
is one daemon on a Unix socket unless it is named: `far` has TLS, with the client and a registry with passwords 20 ms
away, and `three` has three nodes, which get the builds in turn, against one buildkitd. These places have TLS too:
`token` has a registry with bearer tokens, `scope` a client with a cache scope, `bucket` a node with a cache bucket, and
`rootless` daemons without privileges.

Both sides have default settings and the same runtime. Each daemon has a new ext4 on a loop device, and a network of its
own. Contexts, outputs and the registry take up to 8 GB of memory.
"""
import argparse
import contextlib
import fnmatch
import os
import shutil
import sys
import time
from pathlib import Path

import rows_builds
import rows_files
import rows_further
import rows_outputs
import wide_inputs
import wide_report
from wide_bench import Bench, Row
from wide_machines import CommandError, Lab

ROWS: list[Row] = rows_builds.ROWS + rows_files.ROWS + rows_outputs.ROWS + rows_further.ROWS
PROGRAMS: dict[str, str] = {
    "buildx": "/usr/libexec/docker/cli-plugins/docker-buildx", "buildkitd": "buildkitd", "buildctl": "buildctl",
    "frontend": "dockerfile-frontend", "minio": "minio", "runtime": "crun", "go": "go",
    "docker": "docker", "dockerd": "dockerd", "compose": "docker-compose", "syft": "syft", "rootlesskit": "rootlesskit"}


def absolute(path: str) -> str:
    return os.path.abspath(path)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench wide", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="rows: " + " ".join(row.name for row in ROWS))
    parser.add_argument("rows", nargs="*", metavar="ROW", default=["*"])
    for name, default in PROGRAMS.items():
        parser.add_argument(f"--{name}", metavar="FILE", default=default, help="default: %(default)s")
    parser.add_argument("--repository", type=absolute, metavar="DIR",
                        help="a clone of argoproj/argo-cd, from whose last commit the inputs are made")
    parser.add_argument("--inputs", type=absolute, metavar="DIR", default="/var/tmp/peerbuild-bench-wide",
                        help="completed if necessary, and kept for later runs (default: %(default)s)")
    parser.add_argument("--rounds", type=int, help="measurements of each side (default: 1 to 7, by the row's length)")
    parser.add_argument("--timeout", type=int, default=150, metavar="SECONDS", help="of one command")
    parser.add_argument("--results", type=absolute, metavar="FILE",
                        help="adds the measurements to this file, and reports its earlier ones too")
    parser.add_argument("--chart", type=absolute, metavar="FILE", help="writes all ratios as SVG")
    parser.add_argument("--report-only", action="store_true", help="measures nothing")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    options.peerbuild = os.environ["PEERBUILD_BINARY"]
    for name in [] if options.report_only else PROGRAMS:
        given = getattr(options, name)
        setattr(options, name, os.path.abspath(shutil.which(given) or sys.exit(f"bench: no {given}; set --{name}")))
    return options


def measure(options: argparse.Namespace, rows: list[Row], results: Path) -> None:
    bench = Bench(Lab(options), results)
    # Rows that share their daemons run one after another.
    pools = list(dict.fromkeys(row.pool for row in ROWS))
    for row in sorted(rows, key=lambda row: (row.place, pools.index(row.pool))):
        began = time.monotonic()
        try:
            bench.run(row)
        except CommandError as error:
            print(f"bench: {row.name} failed: {error}", file=sys.stderr)
            bench.record(row.name, "failed")
            with contextlib.suppress(CommandError):
                bench.close()
        print(f"bench: {row.name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    bench.close()


def main() -> int:
    options = parse_options()
    rows = [row for row in ROWS if any(fnmatch.fnmatch(row.name, pattern) for pattern in options.rows)]
    if not rows:
        sys.exit("bench: no such row; -h lists them")
    results = Path(options.results or f"{options.inputs}/results.jsonl")
    if not options.report_only:
        if not options.inside:
            wide_inputs.prepare(options)
            if not options.results:
                results.unlink(missing_ok=True)
            # The servers and daemons end with the PID namespace.
            os.execvp("unshare", ["unshare", "-mnpf", "--kill-child", "--mount-proc", sys.executable, "-B",
                                  os.path.abspath(__file__), "--inside", *sys.argv[1:]])
        measure(options, rows, results)
    return 0 if wide_report.report(results, options.chart) else 1


if __name__ == "__main__":
    sys.exit(main())
