"""Draws a table of `cargo bench --bench gateway -- --only ycsb`: the first whose head contains the argument.

The input is the benchmark's output, or a page that holds the table.

    python3 -B docs/images/ycsb.py "in memory" <output.md >ycsb-memory.svg
"""

import sys

import bars

tables = (block.strip() for block in sys.stdin.read().split("\n\n"))
table = next((one for one in tables if one.startswith("| YCSB") and sys.argv[1] in one.split("|")[1]), None)
if table is None:
    sys.exit(f"the input has no table of YCSB with {sys.argv[1]!r} in its head")
bars.draw(
    table.split("|")[1].strip(),
    "Operations a second on one node. Records of 1,000 bytes, 64 connections, every write synced to disk.",
    dict(sorted(bars.rates(table).items())),
    left=270,
)
