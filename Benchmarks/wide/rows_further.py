"""The rows that are reported separately: other clients, attestations, SSH, and nodes with further settings."""
import json
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from processes import wait_for
from rows_builds import chain, project, pushed, steps, unchanged
from rows_files import pull, transfer
from rows_outputs import push, remote_cache
from wide_bench import FRESH, Bench, Row, Side, edit, variants
from wide_machines import REGISTRY, THEIRS, Machine, is_listening, shell, spawn, unique

SETTINGS: tuple[str, ...] = ("@token", "@scope", "@bucket", "@rootless")


def docker(bench: Bench) -> str:
    """Returns the command of a Docker engine that both sides use."""
    work, options = bench.lab.work, bench.lab.options
    if "DOCKER_HOST" not in os.environ:
        machine = Machine(bench.lab, THEIRS, "", None, "")
        programs = Path(options.dockerd).parent
        spawn(f"{machine.enter} env PATH={programs}:{programs.parent}/bin:{os.environ['PATH']} {options.dockerd} --iptables=false"
              f" --bridge=none --data-root={machine.root} --host=unix://{work}/docker.sock", work / "dockerd.log")
        os.environ["DOCKER_HOST"] = f"unix://{work}/docker.sock"
        plugins = work / "docker/cli-plugins"
        plugins.mkdir()
        (plugins / "docker-compose").symlink_to(options.compose)
        # Compose refuses a buildx that was built without a version.
        (plugins / "docker-buildx").write_text(
            f'#!/bin/sh\n[ "$1" = docker-cli-plugin-metadata ] || exec {options.buildx} "$@"\n'
            f'{options.buildx} "$1" | sed s/v0.0.0+unknown/v0.17.0/\n')
        (plugins / "docker-buildx").chmod(0o755)
        wait_for(lambda: is_listening(f"{work}/docker.sock"), "the start of Docker")
    return str(options.docker)


def load(bench: Bench, name: str) -> None:
    """Docker has the image of the commit before."""
    bench.start()
    command, context = docker(bench), edit(bench.tree(name, "load"))
    text, flags = f"FROM {bench.base()}\nCOPY . /app\n", f"--load -t SIDE:{name}"
    bench.each(lambda side: side.build(text, context, flags))
    bench.race(3, text, context, flags, lambda _: edit(context), "edit")
    bench.race(3, text, context, flags, part="unchanged")
    bench.compare(bench.each(lambda side: bench.unpacked(
        f"{command} cp $({command} create {side.name}:{name} true):/app - | tar --numeric-owner -x")))


def compose(bench: Bench, count: int) -> None:
    bench.start()
    command, folder = docker(bench), bench.folder(unique())
    contexts = [bench.tree("small", f"compose{number}") for number in range(count)]
    (folder / "Dockerfile").write_text(project(bench))
    for name in bench.sides:
        (folder / f"{name}.json").write_text(json.dumps({"services": {
            f"s{number}": {"image": f"{REGISTRY}/out/{name}:s{number}",
                           "build": {"context": str(context), "dockerfile": f"{folder}/Dockerfile"}}
            for number, context in enumerate(contexts)}}))

    def build(side: Side) -> None:
        bench.lab.call(f"{command} compose -f {side.name}.json build --push --builder {side.machines[0].name}", folder)

    for context in contexts:
        edit(context)
    bench.each(build)
    for order in bench.rounds(3):
        for context in contexts:
            edit(context)
        for part in "edit", "unchanged":
            for name in order:
                bench.measure(bench.sides[name], build, part)
    bench.compare_images("s0")


def sbom(bench: Bench, name: str) -> None:
    bench.start()
    context, text = edit(bench.tree(name, "sbom")), "FROM scratch\nCOPY . /app\n"
    flags = f"--sbom generator={bench.base('scanner')} {bench.push()}"
    bench.each(lambda side: side.build(text, context, flags))
    bench.race(3, text, context, flags, lambda _: edit(context), "edit")
    bench.race(3, text, context, flags, part="unchanged")
    bench.compare_images()


def ssh(bench: Bench, count: int, requests: int) -> None:
    key = bench.folder(unique()) / "key"
    shell(f"ssh-keygen -q -t ed25519 -N '' -f {key}")
    text = chain(bench, count, "--mount=type=ssh", f"for _ in $(seq {requests}); do ssh-add -L >>keys || exit; done")
    bench.start("ssh")
    steps(bench, 3, text.replace(bench.base(), bench.base("ssh")), f"--ssh default={key}")


def only(name: str, pool: str, work: Callable[[Bench], object], *suffixes: str) -> list[Row]:
    """Leaves out the row without a suffix, which is one of the others."""
    return variants(name, pool, work, *suffixes)[1:]


ROWS: list[Row] = [
    *(row for name in ("small", "app") for row in variants(f"load-{name}", "further", partial(load, name=name))),
    *(row for count in (2, 20) for row in variants(f"compose-{count}", "further", partial(compose, count=count))),
    *(row for name in ("small", "app") for row in variants(f"sbom-{name}", "further", partial(sbom, name=name))),
    *variants("ssh-1-request", "further", partial(ssh, count=1, requests=1)),
    *variants("ssh-200-requests", "further", partial(ssh, count=10, requests=20)),
    *variants("cache-gha", FRESH, partial(remote_cache, kind="gha"), "@far"),
    *only("unchanged", "small", unchanged, *SETTINGS),
    *only("edit-push", "small", lambda bench: pushed(bench, project(bench), edits=True), *SETTINGS),
    *only("push-gzip", "outputs", push, *SETTINGS),
    *only("50-steps", "small", lambda bench: steps(bench, 2, chain(bench, 50)), *SETTINGS[1:]),
    *only("context-app", FRESH, lambda bench: transfer(bench, "app", 1, 2), *SETTINGS[1:]),
    *only("pull-60-layers", FRESH, partial(pull, image="layers"), "@token", "@scope", "@rootless"),
]
