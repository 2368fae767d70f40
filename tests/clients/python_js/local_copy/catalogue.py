"""The registry of scenarios, with the languages that each supports, and whether it runs on real or simulated nodes.

tests/vectors/behaviours.md must list the same scenarios.
"""

import importlib
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent
PAGE = HERE.parents[2] / "vectors/behaviours.md"
HEADING = "\n## The behaviours of a local copy\n"

LANGUAGES = {"python": "Python", "javascript": "JavaScript"}
ENCRYPTION_MODULES = ("encryption_scenarios", "dishonest_scenarios", "secrecy_scenarios")
"""The modules whose scenarios choose for themselves which devices encrypt."""
REAL = "real"
SIMULATED = "simulated"

SAMPLE = [
    "a_lost_answer_or_a_late_request_and_a_reload_double_nothing",
    "a_replaced_or_deleted_value_stays_gone_beside_that_of_another",
    "signing_out_erases_all_copies_of_the_user_and_unsent_edits_only_on_request",
    "an_edit_keeps_a_value_that_arrived_after_its_read",
    "a_move_that_exceeds_a_quota_leaves_its_item_where_it_was",
    "ranges_are_those_of_the_store",
]
"""The scenarios that CI also runs with a real node, real processes and Chromium."""


class Scenario(NamedTuple):
    function: Callable
    casts: list[list[str]]
    """For each run, the languages of the functions that the scenario gets to make its devices."""
    worlds: set[str]


_SCENARIOS: dict[str, Scenario] = {}


def for_each_kind(function):
    return _add(function, [[language] for language in LANGUAGES])


def with_both_kinds(function):
    return _add(function, [[*LANGUAGES]])


def in_a_browser(function):
    return _add(function, [["javascript"]])


def in_python(function):
    return _add(function, [["python"]])


def select(trial: str, world: str) -> list[Scenario]:
    """Returns the scenarios that `trial` selects: `scenarios` (all that run in `world`), `sample`, one name, or
    the name of a module."""
    scenarios = _load()
    runnable = [scenario for scenario in scenarios.values() if world in scenario.worlds]
    if os.environ.get("TROUPE_TEST_STORE") == "sqlite":
        runnable = [scenario for scenario in runnable if not _needs_indexed_db(scenario.function)]
    if trial == "scenarios":
        return runnable
    if trial.endswith("_scenarios"):
        return [scenario for scenario in runnable if scenario.function.__module__.endswith(f".{trial}")]
    return [scenarios[name] for name in (SAMPLE if trial == "sample" else [trial])]


def check() -> None:
    """Checks that the page lists exactly the scenarios, with a reason for each that lacks a language or skips CI."""
    section = PAGE.read_text().partition(HEADING)[2].partition("\n## ")[0]
    listed = dict(re.findall(r"^\* `(\w+)`(.*)", section, re.MULTILINE))
    scenarios = _load()
    assert not listed.keys() - scenarios.keys(), f"{PAGE} lists what no scenario tries: {listed.keys() - scenarios.keys()}"
    assert not scenarios.keys() - listed.keys(), f"{PAGE} lacks these scenarios: {scenarios.keys() - listed.keys()}"

    for name, scenario in scenarios.items():
        languages = {language for cast in scenario.casts for language in cast}
        gaps = [f"Only {LANGUAGES[language]}" for language in languages if languages != {*LANGUAGES}]
        if SIMULATED not in scenario.worlds and name not in SAMPLE:
            gaps.append("Only in long CI")
        for gap in gaps:
            assert re.search(rf"{gap}: \S", listed[name]), f"{PAGE} must give `{name}` a reason, after `{gap}:`"


def may_encrypt(function: Callable) -> bool:
    """Returns whether a scenario can run on a store where all devices encrypt."""
    return not function.__module__.endswith(ENCRYPTION_MODULES)


def _needs_indexed_db(function: Callable) -> bool:
    is_damaged = function.__name__ == "a_damaged_database_does_not_keep_the_other_copies_on_the_device"
    return is_damaged or function.__module__.endswith(".reconnection_scenarios")


def _load() -> dict[str, Scenario]:
    for file in sorted(HERE.rglob("*scenarios.py")):
        importlib.import_module(".".join([__package__, *file.relative_to(HERE).with_suffix("").parts]))
    return _SCENARIOS


def _add(function, casts: list[list[str]]):
    """A scenario's file tells where it can run."""
    worlds = {REAL, SIMULATED}
    if ".simulation." in function.__module__:
        worlds = {SIMULATED}
    elif function.__module__.endswith((".chromium_scenarios", ".secrecy_scenarios")):
        worlds = {REAL}

    assert function.__name__ not in _SCENARIOS, f"two scenarios have the name {function.__name__}"
    _SCENARIOS[function.__name__] = Scenario(function, casts, worlds)
    return function
