"""Draws the tables "One node" and "Three nodes" of the performance page. `benches/report.py` runs this.

    python3 -B docs/images/throughput.py [PAGE] >docs/images/throughput.svg
"""

import re
import sys
from pathlib import Path

PANELS = {"one": "One node", "three": "Three nodes"}
WORKLOADS = {"read": "read", "insert": "insert", "set": "set", "range": "read 100 items"}
COLOURS = {
    "Troupe": "#4353d9",
    "Troupe, pipelined": "#232e91",
    "Garage, flushing": "#3f9d6b",
    "Garage, no flush": "#9fceb5",
    "etcd": "#8b949e",
    "NATS, flushing": "#8a4fb3",
    "NATS, no flush": "#c9abde",
    "Redis": "#d9904a",
    "Redis, pipelined": "#a35f1d",
}
WIDTH, TOP, LEFT, PANEL_WIDTH, BAR_WIDTH_MAX, BAR_HEIGHT, GAP = 800, 106, 210, 295, 220, 18, 16
# A bar that is cut is this much longer than the next one.
CUT_BAR_RATIO = 1.3


def rates(page, section):
    """The rate of each workload and server that the section's tables have."""
    block = page.split(f"<!-- {section} -->")[1].split(f"<!-- /{section} -->")[0]
    cells = {}
    for table in re.findall(r"(?:^\|.*\n)+", block, re.MULTILINE):
        head, _, *rows = ([cell.strip() for cell in line.split("|")] for line in table.splitlines())
        cells |= {(row[1], column.removesuffix(" /s")): cell for row in rows for column, cell in zip(head, row) if cell}
    return {key: int(cell.replace(",", "")) for key, cell in cells.items() if key[0] in WORKLOADS and key[1] in COLOURS}


def servers(workload, panels):
    """The rows of a workload. Not every call can be pipelined."""
    measured = {key for panel in panels.values() for key in panel}
    return [server for server in COLOURS if (workload, server) in measured or not server.endswith("pipelined")]


def full_scale(workload, panels):
    """The rate of a bar of full width. Redis's pipelines would dwarf all other bars, so theirs may be cut."""
    bars = [(server, panel.get((workload, server), 0)) for panel in panels.values() for server in COLOURS]
    fastest = max(rate for _, rate in bars)
    fastest_other = max(rate for server, rate in bars if server != "Redis, pipelined")
    return max(1, min(fastest, CUT_BAR_RATIO * fastest_other))


def text(x, y, content, attributes=""):
    print(f'<text x="{x}" y="{y}"{attributes}>{content}</text>')


page = Path(sys.argv[1] if sys.argv[1:] else Path(__file__).parent.parent / "design/performance.md").read_text()
panels = {title: rates(page, section) for section, title in PANELS.items()}
group_heights = [BAR_HEIGHT * len(servers(workload, panels)) + GAP for workload in WORKLOADS]
height = TOP + sum(group_heights)
print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"')
print('     font-family="sans-serif" font-size="13" fill="#1f2328">')
print(f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>')
text(16, 26, "Calls per second", ' font-size="15" font-weight="bold"')
text(16, 46, "Values of 256 bytes, 64 calls at a time, all processes on one machine. Compare bars only within one group.")
text(16, 64, "“No flush” is the default of Garage and NATS. All other servers flush each write to disk before they respond.")
for column, title in enumerate(panels):
    text(LEFT + PANEL_WIDTH * column, TOP - 10, title, ' font-weight="bold"')
for group, (workload, label) in enumerate(WORKLOADS.items()):
    top = TOP + sum(group_heights[:group])
    scale = full_scale(workload, panels)
    text(16, top + 13, label, ' font-weight="bold"')
    for row, server in enumerate(servers(workload, panels)):
        y = top + BAR_HEIGHT * row
        text(LEFT - 6, y + 13, server, ' text-anchor="end"')
        for column, panel in enumerate(panels.values()):
            x = LEFT + PANEL_WIDTH * column
            if (rate := panel.get((workload, server))) is None:
                is_missing_call = workload == "set" and server.startswith("Garage")
                text(x, y + 13, "no such call" if is_missing_call else "not measured", ' fill="#8b949e"')
                continue
            length = max(1, round(BAR_WIDTH_MAX * min(rate, scale) / scale))
            print(f'<rect x="{x}" y="{y}" width="{length}" height="{BAR_HEIGHT - 2}" fill="{COLOURS[server]}"/>')
            if rate > scale:
                text(x + length - 6, y + 13, "not to scale", ' fill="#fff" text-anchor="end"')
            text(x + length + 6, y + 13, f"{rate:,}")
print("</svg>")
