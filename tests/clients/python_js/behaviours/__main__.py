"""Leads one client through the stories of `stories/`, at three real nodes of which one is killed half way.

    python3 behaviours CLIENT    blocking, asyncio, JavaScript, Chromium or Rust

cluster.py provides the nodes. A driver in the client's language starts this program, and exchanges the lines that
`remote.py` describes with it. TROUPE_TEST_ONLY selects the behaviours by a regular expression.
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
from stories import access, coordination, data, faults, kill, load, watches

PAGE = Path(__file__).parents[3] / "vectors/behaviours.md"

# Slow stories mostly wait. A browser allows four waiting calls at one node.
SLOW_STORIES_AT_ONCE = 3


def selected() -> list[Callable]:
    """The stories that the page lists, without those that it says this client lacks."""
    section = PAGE.read_text("utf-8").split("\n## The behaviours\n")[1].split("\n## ")[0]
    rows = re.findall(r"^\| `(\w+)` \|[^|]*\|([^|]*)\|$", section, re.MULTILINE)
    stories = {}
    for module in (access, coordination, data, faults, kill, load, watches):
        stories |= vars(module)

    only = os.environ.get("TROUPE_TEST_ONLY", "")
    return [
        stories[name] for name, lacking in rows if CLIENT not in lacking.partition(":")[0] and re.search(only, name)
    ]


def passes(story: Callable, stage: Stage | None = None) -> bool:
    """Runs a story. Each of its parameters names an attribute of its stage."""
    stage = stage or Stage()
    try:
        with stage:
            story(*(getattr(stage, name) for name in inspect.signature(story).parameters))
    except Exception:
        when = "after" if KILLED.is_set() else "before"
        print(f"{CLIENT} fails {story.__name__}, {when} the kill\n{traceback.format_exc()}", file=sys.stderr)
        return False
    return True


def run_during_the_kill(stories: list[Callable]) -> list[bool]:
    control("/gather")
    stages = [Stage() for _ in stories]
    with ThreadPoolExecutor(len(stories) + 1) as pool:
        results = pool.map(passes, stories, stages)
        for stage in stages:
            stage.is_ready_for_the_kill.wait()
        control("/kill")
        KILLED.set()
        return list(results)


def main() -> None:
    stories = selected()
    quick = [story for story in stories if story not in SLOW | DURING_THE_KILL]

    results = [*map(passes, quick)]
    with ThreadPoolExecutor(SLOW_STORIES_AT_ONCE) as pool:
        results += pool.map(passes, [story for story in stories if story in SLOW])
    results += run_during_the_kill([story for story in stories if story in DURING_THE_KILL])
    results += map(passes, quick)

    print(f"{CLIENT}: {len(stories)} behaviours, {len(results)} runs, {results.count(False)} failures", file=sys.stderr)
    # The thread that reads the driver's lines cannot be stopped.
    os._exit(0 if results and all(results) else 1)


main()
