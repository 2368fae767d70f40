"""Runs `sweeps.py` and `scenarios.py` with one client, under virtual time and without a network.

    python3 scripted CLIENT    blocking, asyncio, JavaScript or Rust

A driver in the client's language starts this script, and communicates with it in the protocol that `trial.py`
describes. Each test is therefore written once for all clients. TROUPE_TEST_ONLY selects behaviours by a regular
expression.
"""

import os
import re
import sys
import traceback
from pathlib import Path

import scenarios
import sweeps
from trial import Client

PAGE = Path(__file__).parents[3] / "vectors/behaviours.md"


def listed() -> list[tuple[str, str]]:
    """The name of each scripted behaviour, and the text that says which clients lack it."""
    section = PAGE.read_text().split("\n## Scripted behaviours\n")[1].split("\n## ")[0]
    return re.findall(r"^\| `(\w+)` \|[^|]*\|([^|]*)\|$", section, re.MULTILINE)


def main() -> None:
    client = Client(sys.argv[1])
    behaviours = vars(sweeps) | vars(scenarios)
    selected = [
        name
        for name, lacking in listed()
        if client.name not in lacking.partition(":")[0] and re.search(os.environ.get("TROUPE_TEST_ONLY", ""), name)
    ]
    failures = 0
    for name in selected:
        try:
            behaviours[name](client)
        except AssertionError:
            failures += 1
            print(f"{client.name} fails {name}\n{traceback.format_exc(-2)}{client.last}\n", file=sys.stderr)

    print(f"{client.name}: {len(selected)} behaviours, {client.trials} trials, {failures} failures", file=sys.stderr)
    sys.exit(1 if failures or not selected else 0)


main()
