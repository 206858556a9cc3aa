"""The rows of contexts, copies, mounts, downloads, Git and pulls."""
import json
import re
from functools import partial
from pathlib import Path

from rows_builds import chain
from wide_bench import FRESH, Bench, Row, Side, edit, variants
from wide_machines import HUB, WEB, shell, unique

LIST = "RUN ls /app > /list\n"


def plain(bench: Bench) -> str:
    return f"FROM {bench.base()}\nCOPY . /app\n{LIST}"


def first_build(bench: Bench, rounds: int, context: Path | str) -> None:
    for order in bench.rounds(rounds):
        bench.close()
        bench.start()
        for name in order:
            bench.measure(bench.sides[name], lambda side: side.build(plain(bench), context), "first")


def transfer(bench: Bench, name: str, first: int, later: int) -> None:
    """Daemons that have only the base image get a context; then the same again, and with one changed file."""
    context = edit(bench.tree(name))
    first_build(bench, first, context)
    if later:
        bench.race(later, plain(bench), context, part="unchanged")
        bench.race(1 if name == "many" else 2, plain(bench), context, change=lambda _: edit(context), part="edit")
    bench.compare_files(plain(bench), context)
    bench.close()


def sent(bench: Bench, name: str) -> Path:
    """Returns a context that the daemons have."""
    bench.start()
    context = bench.tree(name)
    if "context " + name not in bench.known:
        bench.known.add("context " + name)
        bench.each(lambda side: side.build(plain(bench), context))
    return context


def files(bench: Bench, steps: str, name: str = "headers", rounds: int = 2) -> None:
    context = sent(bench, name)
    bench.compare_files(bench.race(rounds, f"FROM {bench.base()}\n{steps}", context), context)


def from_stage(bench: Bench) -> None:
    context = sent(bench, "headers")
    text = f"FROM {bench.base()} AS a\nCOPY . /app\n{LIST}FROM {bench.base()}\nCOPY --from=a /app /app/NEW/\n{LIST}"
    bench.compare_files(bench.race(2, text, context), context)


def bind_mount(bench: Bench) -> None:
    bench.start()
    context = edit(bench.tree("headers", "bind"))
    text = f"FROM {bench.base()}\nWORKDIR /app\nRUN --mount=target=/src cp /src/changed .\n"
    bench.each(lambda side: side.build(text, context))
    bench.race(3, text, context, change=lambda _: edit(context))
    bench.compare_files(text, context)


def cache_mount(bench: Bench) -> None:
    context, mount = sent(bench, "headers"), "--mount=type=cache,target=/c"
    bench.race(1, f"{plain(bench)}RUN {mount} cp -r /app /c/NEW\nRUN {mount} ls /c\n", context, part="fill")
    bench.compare_files(bench.race(3, chain(bench, 3, mount, "date +%N > /c/x"), part="use"))


def add_archive(bench: Bench, suffix: str) -> None:
    bench.start()
    context = bench.folder("add" + suffix)
    shell(f"cp {bench.lab.inputs}/headers.{suffix} {context}/a.{suffix}")
    text = bench.race(2, f"FROM {bench.base()}\nADD a.{suffix} /app/NEW/\n{LIST}", context,
                      change=lambda _: bench.write_new_archive("headers", context / "a.tar") if suffix == "tar" else None)
    bench.compare_files(text, context)


def add_url(bench: Bench) -> None:
    def publish(text: str) -> None:
        shell(f"rm -f {bench.lab.work}/web/*")
        bench.write_new_archive("large", bench.lab.work / "web" / re.findall(rf"{WEB}/(\w+)", text)[0])

    bench.start()
    text = bench.race(2, f"FROM {bench.base()}\nADD http://{WEB}/NEW /app/file\n{LIST}", change=publish, part="new")
    bench.race(3, text, part="unchanged")
    bench.compare_files(text)
    shell(f"rm {bench.lab.work}/web/*")


def git(bench: Bench) -> None:
    commits = iter(shell(f"git -C {bench.lab.inputs}/repo.git rev-list --reverse HEAD").split())
    url, is_far = f"git://{HUB}/repo.git#main", bool(bench.row.place)

    def advance(_: str) -> None:
        shell(f"git -C {bench.lab.work}/repo.git update-ref refs/heads/main {next(commits)}")

    advance("")
    first_build(bench, 1 if is_far else 2, url)
    bench.race(2 if is_far else 3, plain(bench), url, change=advance, part="next")
    bench.race(3, plain(bench), url, part="unchanged")
    bench.compare_files(plain(bench), url)
    bench.close()


def pull(bench: Bench, image: str, rounds: int = 2, flags: str = "") -> None:
    text, sums = f"FROM {bench.base(image)}\nRUN ls / > /list\n", dict[str, list[str]]()
    bench.close()
    for order in bench.rounds(rounds):
        for name in order:
            side = bench.sides[name] = Side(bench, name)
            bench.measure(side, lambda side: side.build(text, flags=flags))
            if name not in sums:
                step = f"RUN echo sum=$(find /usr /package-* -type f | sort | xargs -r cat | md5sum) # {unique()}\n"
                sums[name] = re.findall(r"sum=(\w{32})", side.build(text + step, flags=flags))[:1]
            bench.close()
    bench.compare(list(sums.values()))


def pull_layout(bench: Bench) -> None:
    layout = bench.lab.inputs / "images/headers"
    digest = json.loads((layout / "index.json").read_text())["manifests"][0]["digest"]
    pull(bench, "headers", flags=f"--build-context {bench.base('headers')}=oci-layout://{layout}@{digest}")


COPIES: dict[str, str] = {
    "15k-files": ".", "chown": "--chown=1000:1000 .", "chmod": "--chmod=750 .", "link": "--link .",
    "exclude": "--exclude=**/detail --exclude=**/*.ipp .", "parents": "--parents **/detail/*.hpp", "wildcard": "*/*.hpp"}
ROWS: list[Row] = [
    *(row for name, words in COPIES.items()
      for row in variants(f"copy-{name}", "files", partial(files, steps=f"COPY {words} /app/NEW/\n{LIST}"))),
    *variants("copy-stage", "files", from_stage),
    *variants("copy-large-file", "files", partial(files, steps=f"COPY . /app/NEW/\n{LIST}", name="large")),
    *variants("run-chown-R", "files", partial(files, steps=f"COPY . /app\n{LIST}RUN chown -R 1000 /app # NEW\nRUN true\n", rounds=1)),
    *variants("run-rm-r", "files", partial(
        files, steps=f"COPY . /app\n{LIST}RUN find /app -name '*.hpp' -print0 | xargs -0 rm # NEW\nRUN true\n")),
    *variants("mount-bind-edit", "files", bind_mount),
    *variants("mount-cache-15k-files", "files", cache_mount),
    *(row for suffix in ("tar", "tar.gz", "tar.xz")
      for row in variants("add-" + suffix.replace(".", "-"), "sources", partial(add_archive, suffix=suffix))),
    *variants("add-url", "sources", add_url),
    *variants("context-app", FRESH, lambda bench: transfer(bench, "app", *((1, 2) if bench.row.place else (3, 3))), "@far", ".own@far"),
    *variants("context-100k", FRESH, lambda bench: transfer(bench, "many", 1, 2), ".own"),
    *variants("context-large-file", FRESH, lambda bench: transfer(
        bench, "large", *((1, 0) if bench.row.client or bench.row.place else (2, 2))), ".connect", ".own", "@far"),
    *variants("git", FRESH, git, "@far"),
    *variants("pull-100k-files", FRESH, partial(pull, image="files", rounds=1)),
    *variants("pull-15k-files", FRESH, partial(pull, image="headers"), "@far"),
    *variants("pull-60-layers", FRESH, partial(pull, image="layers"), "@far"),
    *variants("base-oci-layout", FRESH, pull_layout),
]
