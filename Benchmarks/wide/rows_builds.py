"""The rows of small builds, steps, administration and starts."""
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from wide_bench import FRESH, Bench, Row, Side, edit, variants
from wide_machines import REGISTRY, THEIRS, shell, unique


def project(bench: Bench) -> str:
    return (f"FROM {bench.base()}\nWORKDIR /app\nRUN echo dependencies > deps\nCOPY . .\n"
            "RUN cat changed util/*.go util/*/*.go 2>/dev/null | md5sum > bundle\n")


def small(bench: Bench) -> Path:
    return edit(bench.tree("small", bench.row.client + bench.row.place))


def chain(bench: Bench, count: int, flags: str = "", command: str = "true") -> str:
    steps = "".join(f"RUN {flags} {command} && echo NEW > f{step}\n" for step in range(count))
    return f"FROM {bench.base()}\nWORKDIR /app\n{steps}"


def gathered(bench: Bench, stages: list[str]) -> str:
    return ("".join(f"FROM {bench.base()} AS s{number}\n{steps}" for number, steps in enumerate(stages))
            + f"FROM {bench.base()}\n" + "".join(f"COPY --from=s{number} /out /app/{number}\n" for number in range(len(stages))))


def repeat(bench: Bench, text: str, flags: str = "", rounds: int = 5, edits: bool = False) -> Path:
    """Times the builds after the first one, and returns their context."""
    bench.start()
    context = small(bench)
    bench.each(lambda side: side.build_everywhere(text, context, flags))
    bench.race(rounds - 2 * bool(bench.row.place), text, context, flags, lambda _: edits and edit(context))
    return context


def unchanged(bench: Bench) -> None:
    bench.compare_files(project(bench), repeat(bench, project(bench), rounds=7))


def pushed(bench: Bench, text: str, flags: str = "", edits: bool = False) -> None:
    repeat(bench, text, bench.push() + flags, edits=edits)
    bench.compare_images()


def syntax(bench: Bench, tag: str) -> None:
    bench.upload("frontend", f"docker/dockerfile:{tag}")
    text = f"# syntax=docker/dockerfile:{tag}\n" + project(bench)
    bench.compare_files(text, repeat(bench, text))


def check(bench: Bench) -> None:
    repeat(bench, project(bench), "--check")
    bench.compare(bench.each(lambda side: "no warnings found" in side.output))


def steps(bench: Bench, rounds: int, text: str, flags: str = "") -> None:
    bench.start()
    bench.compare_files(bench.race(rounds, text, flags=flags), flags=flags)


def stages(bench: Bench, count: int, command: str) -> None:
    steps(bench, 2, gathered(bench, [f"RUN {command} && echo NEW{stage} > /out\n" for stage in range(count)]))


def steps_with_runc(bench: Bench) -> None:
    bench.close()
    bench.start(runtime=shell("command -v runc").strip())
    steps(bench, 2, chain(bench, 50))
    bench.close()


def many_steps(bench: Bench) -> None:
    bench.start()
    context = small(bench)
    names = sorted(str(path.relative_to(context)) for path in context.rglob("*.go"))
    text = bench.race(1, gathered(bench, [
        "".join(f"COPY {name} /src/\nRUN echo NEW{stage} >> /out\n" for name in names[10 * stage:][:10])
        for stage in range(10)]), context, part="cold")
    bench.race(5, text, context, part="unchanged")
    bench.compare_files(text, context)


def log(bench: Bench) -> None:
    bench.start()
    bench.race(3, f"FROM {bench.base()}\nRUN /usr/bin/seq -f 'NEW compiling unit %g of the project' 200000\n")
    bench.compare(bench.each(lambda side: "unit 1000 of" in side.output))


def clients(bench: Bench) -> None:
    bench.start()
    contexts = [bench.folder(f"client{number}") for number in range(30)]
    text = f"FROM {bench.base()}\nWORKDIR /app\nCOPY . .\nRUN cat changed > a\nRUN cat a > b\n"
    for order in bench.rounds(1 if bench.row.place else 2):
        for context in contexts:
            edit(context)
        for part in "cold", "unchanged":
            for name in order:
                side, commands = bench.sides[name], []
                for side.turn, context in enumerate(contexts):
                    commands.append(side.command(text, context))
                with ThreadPoolExecutor(len(commands)) as pool:
                    bench.measure(side, lambda _: list(pool.map(bench.lab.call, commands)), part)
    bench.compare_files(text, contexts[0])


def buildx(bench: Bench, arguments: str, directory: Path | None = None) -> Callable[[Side], str]:
    return lambda side: bench.lab.call(
        f"{bench.lab.options.buildx} --builder {side.machines[0].name} {arguments.replace('SIDE', side.name)}", directory)


def bake(bench: Bench) -> None:
    """Forty services with a context each, and a library as a named context."""
    bench.start()
    sources = bench.tree("small") / "util"
    services = sorted((path for path in sources.iterdir() if path.is_dir()), key=str)[:40]
    text = (f"FROM {bench.base()} AS build\nCOPY --from=library . /library\nRUN cat /library/* 2>/dev/null | md5sum > /sum\n"
            "COPY . /src\nRUN mkdir /out; find /src /sum -type f | sort | xargs cat > /out/app\n"
            f"FROM {bench.base()}\nCOPY --from=build /out /app\n")
    for order in bench.rounds(2):
        folder = bench.folder(unique())
        shell(f"cp -r {sources}/db {folder}/library")
        edit(folder / "library")
        for number, service in enumerate(services):
            shell(f"cp -r {service} {folder}/t{number}")
            (folder / f"t{number}/Dockerfile").write_text(text)
        for name in order:
            targets = {f"t{number}": {"context": f"t{number}", "contexts": {"library": "library"},
                                      "tags": [f"{REGISTRY}/out/{name}:t{number}"]} for number in range(len(services))}
            (folder / f"{name}.json").write_text(json.dumps({"target": targets, "group": {"default": {"targets": list(targets)}}}))
        for part in "cold", "unchanged":
            for name in order:
                bench.measure(bench.sides[name], buildx(bench, "bake --progress plain --push -f SIDE.json", folder), part)
    bench.compare_images("t2")


def administration(bench: Bench) -> None:
    """Works on what the rows before it have left: about 2,000 results and 400 build records."""
    def restart(side: Side) -> None:
        side.machines[0].stop()
        side.machines[0].start()

    bench.start()
    commands: list[tuple[str, int, Callable[[Side], object]]] = [
        ("du", 3, buildx(bench, "du")), ("history", 3, buildx(bench, "history ls")), ("restart", 2, restart)]
    for part, rounds, work in commands:
        for order in bench.rounds(rounds):
            for name in order:
                bench.measure(bench.sides[name], work, part)
    for name in next(bench.rounds(1)):
        bench.measure(bench.sides[name], buildx(bench, "prune -af"), "prune")
    bench.close()


def without_daemon(bench: Bench, work: Callable[[Side], object], before: Callable[[], object] = lambda: None) -> None:
    bench.close()
    for order in bench.rounds(3):
        before()
        for name in order:
            bench.sides = {name: Side(bench, name, starts=False)}
            bench.measure(bench.sides[name], work)
            bench.close()


def one_shot(bench: Bench) -> None:
    """`peerbuild build` alone, against starting buildkitd, running buildctl and stopping it."""
    context, text = small(bench), project(bench)

    def job(side: Side) -> None:
        machine = side.machines[0]
        if side.name == THEIRS:
            machine.start()
            side.build(text, context, bench.push(), "buildctl")
            machine.stop()
            return
        command = side.command(text, context, bench.push(), "own").replace(machine.client_flags, "")
        bench.lab.call(f"{machine.enter} env XDG_STATE_HOME={machine.root} PEERBUILD_CONFIG={bench.lab.work}/daemon.toml"
                       f" PEERBUILD_RUNTIME={bench.lab.options.runtime} {command}")

    without_daemon(bench, job, lambda: edit(context))
    bench.compare_images()


SECRET = "--mount=type=secret,id=s --mount=type=tmpfs,target=/t"
LOCKED = "--mount=type=cache,target=/c,sharing=locked"
ROWS: list[Row] = [
    *variants("unchanged", "small", unchanged, ".buildctl", ".connect", ".own", "@far", ".connect@far", ".own@far", "@three"),
    *variants("unchanged-push", "small", lambda bench: pushed(bench, project(bench)), "@far"),
    *variants("edit-push", "small", lambda bench: pushed(bench, project(bench), edits=True),
              ".buildctl", ".connect", ".own", "@far", ".own@far", "@three"),
    *variants("50-steps", "small", lambda bench: steps(bench, 2 if bench.row.place else 3, chain(bench, 50)), "@three"),
    *variants("200-steps", "small", many_steps),
    *variants("30-stages", "small", lambda bench: stages(bench, 30, "true"), "@three"),
    *variants("8-stages-that-wait", "small", lambda bench: stages(bench, 8, "sleep 1")),
    *variants("log-200k-lines", "small", log, ".own"),
    *variants("mount-secret-tmpfs", "small", lambda bench: steps(
        bench, 3, chain(bench, 10, SECRET, "cp /run/secrets/s /t"), f"--secret id=s,src={bench.lab.work}/daemon.toml")),
    *variants("mount-cache-small", "small", lambda bench: steps(bench, 3, chain(bench, 10, LOCKED, "date +%N >> /c/log")), "@three"),
    *variants("syntax-1", "small", lambda bench: syntax(bench, "1")),
    *variants("syntax-pinned", "small", lambda bench: syntax(bench, "1.7")),
    *variants("check", "small", check),
    *variants("provenance-max", "small", lambda bench: pushed(bench, chain(bench, 30), " --provenance mode=max")),
    *variants("30-clients", "small", clients, "@three"),
    *variants("bake-40", "small", bake),
    *variants("admin", "small", administration),
    *variants("start", FRESH, lambda bench: without_daemon(bench, lambda side: side.machines[0].start())),
    *variants("one-shot", FRESH, one_shot),
    *variants("50-steps-runc", FRESH, steps_with_runc),
]
