"""Which stories there are, for which languages, and in which world. tests/vectors/behaviours.md must say the same."""

import importlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent
PAGE = HERE.parents[2] / "vectors/behaviours.md"
HEADING = "\n## The behaviours of a local copy\n"

LANGUAGES = {"python": "Python", "javascript": "JavaScript"}
REAL = "real"
SIMULATED = "simulated"

SAMPLE = [
    "a_lost_answer_or_a_late_request_and_a_reload_double_nothing",
    "a_replaced_or_deleted_value_stays_gone_beside_that_of_another",
    "signing_out_erases_all_copies_of_the_user_and_unsent_edits_only_on_request",
    "ranges_are_those_of_the_store",
]
"""What the gate also runs with a real node, real processes and Chromium."""


class Story(NamedTuple):
    function: Callable
    casts: list[list[str]]
    """For each run, the languages of the functions that the story gets to make its devices."""
    worlds: set[str]


_STORIES: dict[str, Story] = {}


def for_each_kind(function):
    return _add(function, [[language] for language in LANGUAGES])


def with_both_kinds(function):
    return _add(function, [[*LANGUAGES]])


def in_a_browser(function):
    return _add(function, [["javascript"]])


def in_python(function):
    return _add(function, [["python"]])


def select(trial: str, world: str) -> list[Story]:
    """`trial` is `stories`, `sample`, or a name."""
    stories = _load()
    if trial == "stories":
        return [story for story in stories.values() if world in story.worlds]
    return [stories[name] for name in (SAMPLE if trial == "sample" else [trial])]


def check() -> None:
    """Fails unless the page lists exactly the stories, with a reason for each that the gate runs only in part."""
    section = PAGE.read_text().partition(HEADING)[2].partition("\n## ")[0]
    listed = dict(re.findall(r"^\* `(\w+)`(.*)", section, re.MULTILINE))
    stories = _load()
    assert not listed.keys() - stories.keys(), f"{PAGE} lists what no story tries: {listed.keys() - stories.keys()}"
    assert not stories.keys() - listed.keys(), f"{PAGE} lacks these stories: {stories.keys() - listed.keys()}"

    for name, story in stories.items():
        languages = {language for cast in story.casts for language in cast}
        gaps = [f"Only {LANGUAGES[language]}" for language in languages if languages != {*LANGUAGES}]
        if SIMULATED not in story.worlds and name not in SAMPLE:
            gaps.append("Only in the long tier")
        for gap in gaps:
            assert re.search(rf"{gap}: \S", listed[name]), f"{PAGE} must give `{name}` a reason, after `{gap}:`"


def _load() -> dict[str, Story]:
    for file in sorted(HERE.rglob("*stories.py")):
        importlib.import_module(".".join([__package__, *file.relative_to(HERE).with_suffix("").parts]))
    return _STORIES


def _add(function, casts: list[list[str]]):
    """A story's file tells where it can run."""
    worlds = {REAL, SIMULATED}
    if ".simulation." in function.__module__:
        worlds = {SIMULATED}
    elif function.__module__.endswith(".chromium_stories"):
        worlds = {REAL}

    assert function.__name__ not in _STORIES, f"two stories have the name {function.__name__}"
    _STORIES[function.__name__] = Story(function, casts, worlds)
    return function
