"""Prints the table and the means of the measurements, and draws their chart."""
import collections
import json
import re
import statistics
from pathlib import Path

from wide_machines import OURS, THEIRS

# The pattern of each group's rows, and the target for its geometric mean.
GROUPS: dict[str, tuple[str, float]] = {
    "all rows": ("", 0.5), "unchanged builds": ("unchanged|-again|^syntax|^check|^provenance", 0.65),
    "20 ms away": ("@far", 0.6), "peerbuild build": (r"\.own", 0.4)}
# The rows of rows_further.py, which count toward none of these groups.
FURTHER = "^(load|compose|sbom|ssh|cache-gha)|@(token|scope|bucket|rootless)"
COLUMNS, COLUMN_WIDTH, LABEL_WIDTH, LINE_HEIGHT, UNIT_WIDTH = 3, 340, 190, 14, 80


def draw(ratios: dict[str, float], chart: Path) -> None:
    lines = -(-len(ratios) // COLUMNS)
    width, height = COLUMNS * COLUMN_WIDTH, (lines + 2) * LINE_HEIGHT
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="11">',
             f'<rect width="{width}" height="{height}" fill="#fff"/>']
    for left in range(LABEL_WIDTH, width, COLUMN_WIDTH):
        parts.append(f'<path d="M{left + UNIT_WIDTH} {LINE_HEIGHT}V{height}" stroke="#bbb"/>'
                     f'<text x="{left + UNIT_WIDTH}" y="11" text-anchor="middle">buildkitd</text>')
    for number, name in enumerate(sorted(ratios, key=lambda name: ratios[name])):
        left, top = number // lines * COLUMN_WIDTH + LABEL_WIDTH, (number % lines + 1) * LINE_HEIGHT + 4
        length = round(min(ratios[name], 1.5) * UNIT_WIDTH)
        parts.append(
            f'<text x="{left - 4}" y="{top + 9}" text-anchor="end">{name}</text>'
            f'<rect x="{left}" y="{top}" width="{length}" height="10" fill="{"#c44" if ratios[name] > 1 else "#47a"}"/>'
            f'<text x="{left + length + 3}" y="{top + 9}">{ratios[name]:.2f}</text>')
    chart.write_text("\n".join([*parts, "</svg>\n"]))


def report(results: Path, chart: str | None) -> bool:
    """Returns whether all outputs agree and all targets are met."""
    runs: dict[str, dict[str, list[dict[str, float]]]] = collections.defaultdict(lambda: collections.defaultdict(list))
    for line in map(json.loads, results.read_text().splitlines()):
        runs[line["row"]][line["side"]].append(line)
    ratios: dict[str, float] = {}
    print("| Row | Runs | buildkitd | PeerBuild | Ratio | Peak memory |\n|" + " --- |" * 6)
    for name, sides in runs.items():
        if sides[OURS] and sides[THEIRS]:
            ours, theirs, our_memory, their_memory = (
                statistics.median(run[key] for run in sides[side]) for key in ("seconds", "megabytes") for side in (OURS, THEIRS))
            ratios[name] = ours / theirs
            memory = f"{our_memory / their_memory:.2f}" if their_memory else ""
            print(f"| {name} | {len(sides[OURS])} | {theirs:.3g} s | {ours:.3g} s | {ratios[name]:.2f} | {memory} |")
    is_met = True
    for title, (pattern, target) in [*GROUPS.items(), ("further rows", (FURTHER, 0.5))]:
        if group := [ratio for name, ratio in ratios.items()
                     if re.search(pattern, name) and (pattern == FURTHER or not re.search(FURTHER, name))]:
            mean = statistics.geometric_mean(group)
            is_met &= mean <= target
            print(f"{title}: geometric mean {mean:.2f} of {len(group)}, target {target}: {'met' if mean <= target else 'MISSED'}")
    problems = {"slower than buildkitd": [name for name, ratio in ratios.items() if ratio > 1],
                "outputs differ": [name for name, sides in runs.items() if sides["different"]],
                "failed": [name for name, sides in runs.items() if sides["failed"]]}
    print(f"outputs agree in {sum(bool(sides['same']) for sides in runs.values())} comparisons")
    for title, names in problems.items():
        print(f"{title}: {' '.join(names) or 'none'}")
    if chart:
        draw(ratios, Path(chart))
    return is_met and not any(problems.values())
