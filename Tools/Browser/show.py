"""The browser's part of scripts/live-page.

show.py bake URL DIRECTORY COMMAND...    screenshots while and after COMMAND bakes, twice
show.py record FILE SECONDS              writes a stream of 100 nodes and 50 running builds that begins now
show.py measure URL DIRECTORY PID SECONDS    the processor time of that node, and the times of the page's frames
"""

import collections
import json
import os
import random
import subprocess
import sys
import time

from browser import Browser

LOOKS = {"light": (1400, 1240, "light"), "dark": (1400, 1240, "dark"), "narrow": (390, 1240, "light")}
SCRIPT_AND_LAYOUT = {"FireAnimationFrame", "TimerFire", "FunctionCall", "RunMicrotasks", "EventDispatch", "EvaluateScript",
                     "UpdateLayoutTree", "Layout", "MinorGC", "MajorGC"}


def shoot(page, directory, name, looks=LOOKS):
    for look in looks:
        page.look(*LOOKS[look])
        time.sleep(1.2)
        page.screenshot(f"{directory}/{name}-{look}.png")


def bake(url, directory, *command):
    with Browser() as page:
        page.open(url)
        page.see("h1", "Nothing to build")
        shoot(page, directory, "empty", ["light"])
        for turn in ("first", "second"):
            baking = subprocess.Popen([*command, turn])
            try:
                page.see("#queue a" if turn == "first" else "h1", "compile" if turn == "first" else "under way")
                if turn == "first":
                    time.sleep(9)
                    shoot(page, directory, "cluster")
                    page.click("#builds a", "running")
                    page.click(".vertex", "RUN compile")
                    shoot(page, directory, "build", ["light", "narrow"])
                    page.click("a.brand")
                if baking.wait():
                    raise SystemExit("the bake has failed")
            finally:
                baking.terminate()
        shoot(page, directory, "after", ["light"])
        page.click("#builds button.more")
        page.click("#builds a", "api")
        page.click(".vertex", "RUN compile")
        page.see("#step .reasons", "src/api")
        shoot(page, directory, "why", ["dark"])
        page.click("#step a", "Compare")
        page.see(".pair", "cached")
        shoot(page, directory, "comparison", ["light", "narrow"])


def record(path, seconds, nodes=100, builds=50, chains=8, length=5, tick=250):
    """Each build has chains of steps side by side; a new one follows when it ends. Three minutes are past already."""
    chance, now = random.Random(1), int(time.time() * 1000)
    end, lines, slots = now + int(seconds) * 1000, collections.defaultdict(list), [[0] * 4 for _ in range(nodes)]

    def tell(at, node, key, value):
        lines[max(now, at + -at % tick), node].append((key, json.dumps(value, separators=(",", ":")) if value else ""))

    for node in range(nodes):
        tell(now, node, f"m/r{node}", {"name": f"node-{node}", "state": "alive", "slots": 4})
        for at in range(now, end, 1000):
            tell(at + node * 10, node, "n", {"disk": 500e9, "free": (90 + 3 * node) * 1e9 - at % 10**9, "cache": 7e10})
    begins, count, pulls = [now - 180_000 + chance.randrange(30_000) for _ in range(builds)], 0, [0] * nodes
    while (start := min(begins)) < end:
        count, home = count + 1, begins.index(start)
        reference, ends = f"recorded{count:017}", []
        for chain in range(chains):
            at, node = start, min(range(nodes), key=lambda node: min(slots[node]))
            slot = slots[node].index(min(slots[node]))
            for place in range(chain * length, (chain + 1) * length):
                key, begin = f"s/{place:012}/{reference}", max(at + 100, slots[node][slot])
                step = {"place": place, "name": f"[stage-{chain} {place % length + 1}/{length}] RUN make -j4 part-{place}",
                        "kind": "run", "state": "pending", "inputs": [f"{place - 1:012}"] if place % length else []}
                tell(start, home, key, step)
                step.update(state="queued", queued=at, node=f"node-{node}", key=f"{count}-{place}", expected=8000, candidates=[
                    {"node": f"node-{(node + other) % nodes}", "delay": 0, "bytes": 0, "score": 8000} for other in range(3)])
                tell(at, home, key, step)
                tell(begin, home, key, step := {**step, "state": "running", "start": begin})
                at = slots[node][slot] = begin + chance.randrange(2000, 14_000)
                tell(at, home, key, {**step, "state": "ran", "end": at})
                ends.append(at)
                if place % length == 0:
                    pulls[node] += 1
                    tell(begin, node, f"t/{pulls[node] % 64}", {
                        "from": f"r{chance.randrange(nodes)}", "start": begin - 500, "end": begin, "bytes": 10 ** chance.uniform(5, 8)})
        build = {"name": f"service-{home}", "home": f"node-{home}", "start": start, "total": len(ends)}
        for completed, at in enumerate([start] + sorted(ends)):
            tell(at, home, f"b/{reference}", {**build, "completed": completed, **({"end": at} if completed == len(ends) else {})})
        begins[home] = max(ends)
    with open(path, "w") as file:
        for (at, node), items in sorted(lines.items()):
            file.write(f"@ r{node} more\n" + "".join(f"{key}\t{text}\n" for key, text in dict(items).items()) + f"@ {at} now\n")


def processor_seconds(pid):
    with open(f"/proc/{pid}/stat") as file:
        return sum(map(int, file.read().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")


def frames(events, names=None):
    """Milliseconds of processor time on the page's main thread in each 60th of a second with such events, or with any."""
    drawing = collections.Counter((event["pid"], event["tid"]) for event in events if event["name"] == "FireAnimationFrame")
    thread, times, end = drawing.most_common(1)[0][0], collections.Counter(), 0
    for event in sorted(events, key=lambda event: (event["ts"], -event.get("dur", 0))):
        if (event["pid"], event["tid"]) == thread and "tdur" in event and event["ts"] >= end and event["name"] in (names or event["name"]):
            end = event["ts"] + event["dur"]
            times[event["ts"] // 16_667] += event["tdur"] / 1000
    times = sorted(times.values())
    return ", ".join(f"{times[(len(times) - 1) * share // 100]:.1f} ms {name}"
                     for share, name in [(50, "median"), (95, "at 95 %"), (99, "at 99 %"), (100, "at most")])


def measure(url, directory, pid, seconds):
    with Browser() as page:
        page.look(*LOOKS["light"])
        page.open(url)
        page.see("#headline", "101 nodes")
        time.sleep(5)
        before, began = processor_seconds(pid), time.monotonic()
        events = page.trace(int(seconds))
        share = (processor_seconds(pid) - before) / (time.monotonic() - began)
        print(page.value("document.getElementById('headline').innerText").replace("\n\n", ": "))
        shoot(page, directory, "hundred", ["light"])
    print(f"node with the page open   {share * 100:5.1f} % of a core   goal 10 %")
    print(f"script and layout a frame {frames(events, SCRIPT_AND_LAYOUT)}   goal 8 ms")
    print(f"with painting, no GPU     {frames(events)}")


{"bake": bake, "record": record, "measure": measure}[sys.argv[1]](*sys.argv[2:])
