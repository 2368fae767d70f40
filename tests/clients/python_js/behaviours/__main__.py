"""Runs the scenarios of `scenarios/` with one client, against three real nodes. One node is killed half way.

    python3 behaviours CLIENT    blocking, asyncio, JavaScript, Chromium or Rust

cluster.py provides the nodes. A driver in the client's language starts this script, and communicates with it in the
protocol that `remote.py` describes. TROUPE_TEST_ONLY selects behaviours by a regular expression.
"""

import inspect
import os
import re
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from stage import CLIENT, DURING_THE_KILL, KILLED, SLOW, Stage, control
from scenarios import access, coordination, data, faults, kill, load, watches

PAGE = Path(__file__).parents[3] / "vectors/behaviours.md"

# Slow scenarios mostly wait. A browser allows four waiting calls at one node.
SLOW_SCENARIOS_AT_ONCE = 3


def selected() -> list[Callable]:
    """The scenarios that the page lists, without those that it says this client lacks."""
    section = PAGE.read_text("utf-8").split("\n## The behaviours\n")[1].split("\n## ")[0]
    rows = re.findall(r"^\| `(\w+)` \|[^|]*\|([^|]*)\|$", section, re.MULTILINE)
    scenarios = {}
    for module in (access, coordination, data, faults, kill, load, watches):
        scenarios |= vars(module)

    only = os.environ.get("TROUPE_TEST_ONLY", "")
    return [
        scenarios[name] for name, lacking in rows if CLIENT not in lacking.partition(":")[0] and re.search(only, name)
    ]


def passes(scenario: Callable, stage: Stage | None = None) -> bool:
    """Runs a scenario. Each of its parameters names an attribute of its stage."""
    stage = stage or Stage()
    try:
        with stage:
            scenario(*(getattr(stage, name) for name in inspect.signature(scenario).parameters))
    except Exception:
        when = "after" if KILLED.is_set() else "before"
        print(f"{CLIENT} fails {scenario.__name__}, {when} the kill\n{traceback.format_exc()}", file=sys.stderr)
        return False
    return True


def run_during_the_kill(scenarios: list[Callable]) -> list[bool]:
    control("/gather")
    stages = [Stage() for _ in scenarios]
    with ThreadPoolExecutor(len(scenarios) + 1) as pool:
        results = pool.map(passes, scenarios, stages)
        for stage in stages:
            stage.is_ready_for_the_kill.wait()
        control("/kill")
        KILLED.set()
        return list(results)


def main() -> None:
    scenarios = selected()
    quick = [scenario for scenario in scenarios if scenario not in SLOW | DURING_THE_KILL]

    results = [*map(passes, quick)]
    with ThreadPoolExecutor(SLOW_SCENARIOS_AT_ONCE) as pool:
        results += pool.map(passes, [scenario for scenario in scenarios if scenario in SLOW])
    results += run_during_the_kill([scenario for scenario in scenarios if scenario in DURING_THE_KILL])
    results += map(passes, quick)

    print(f"{CLIENT}: {len(scenarios)} behaviours, {len(results)} runs, {results.count(False)} failures", file=sys.stderr)
    # The thread that reads the driver's lines cannot be stopped.
    os._exit(0 if results and all(results) else 1)


main()
