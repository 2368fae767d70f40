"""Draws the table "One node" of the performance page.

    python3 -B docs/images/throughput.py >docs/images/throughput.svg
"""

from pathlib import Path

import bars

WORKLOADS = {"read": "read", "insert": "insert", "create": "insert if absent", "range": "read 100 items"}

page = (Path(__file__).parent.parent / "design/performance.md").read_text()
section = page.split("\n## One node\n")[1].split("\n## ")[0]
rates = {name.split("`")[1]: row for name, row in bars.rates(section).items()}
bars.draw(
    "Requests a second on one node",
    "Values of 256 bytes, 64 connections, every write synced to disk. Medians of the rounds.",
    {label: rates[name] for name, label in WORKLOADS.items()},
    left=200,
)
