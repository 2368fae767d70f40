#!/usr/bin/env python3
"""Checks that the tests in searches.toml find the deliberate bugs. Run it in a tree with `bugs.patch` applied.

    tests/mutations/run.py [BUG...]
    tests/mutations/run.py --lists     only checks that bugs.patch and searches.toml agree, in any tree
"""

import json
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PROMISES = ROOT / "actors/engine/tests/simulator/run.rs"

PACKAGES = ["anti-entropy", "base", "control", "engine", "membership", "store", "transport"]
TARGETS = ["--lib", "--test=crash", "--test=exhaustive", "--test=faults", "--test=simulator", "--test=replicas"]

# The simulator gives up after so many seeds. It then misses a bug that one seed in twenty finds
# only once in 28,000 times, so a change of the engine needs no new seeds.
SEEDS_MAX = 200


def main():
    table = tomllib.loads((HERE / "searches.toml").read_text())
    planted = set(re.findall(r"mutation!\((\w+) =>", (HERE / "bugs.patch").read_text()))
    sought = set(table["simulator"]).union(*(search["bugs"] for search in table["search"]))
    wanted = set(sys.argv[1:]) - {"--lists"} or planted | sought
    if unmatched := wanted - (planted & sought):
        sys.exit(f"error: not in both bugs.patch and searches.toml: {', '.join(sorted(unmatched))}")

    named = {search.get("promise") for search in table["simulator"].values()}
    if unproven := promises() - named:
        sys.exit(f"error: searches.toml names no bug that breaks {', '.join(sorted(unproven))}")
    if "--lists" in sys.argv:
        return

    missed = []
    for bug, search, is_found in verdicts(build(), table, wanted):
        print(f"{'found' if is_found else 'MISSED'}: {bug}: {search}", flush=True)
        if not is_found:
            missed.append(bug)
    if missed:
        sys.exit(f"error: a search has missed {', '.join(missed)}")


def promises():
    """Returns the variants of the simulator's `Promise`."""
    variants = re.search(r"enum Promise \{(.*?)\n\}", PROMISES.read_text(), re.DOTALL)[1]
    return set(re.findall(r"^ +(\w+)", variants, re.MULTILINE))


def build():
    """Returns the path of each test binary, by the name of its target."""
    command = ["cargo", "test", "--profile=checked", "--no-run", "--message-format=json-render-diagnostics"]
    packages = [f"--package=troupe-{package}" for package in PACKAGES]
    output = subprocess.check_output(command + packages + TARGETS + without_assertions(), cwd=ROOT)
    messages = map(json.loads, output.splitlines())
    return {message["target"]["name"]: message["executable"] for message in messages if message.get("executable")}


def without_assertions():
    """Returns cargo's options that turn the cores' assertions off.

    An assertion would stop many a bug at its cause, and the oracle that the bug is meant to prove would never see it.
    `troupe-base` keeps them, because its simulated clock and limits exist only in such a build.
    """
    names = [tomllib.loads(path.read_text())["package"]["name"] for path in ROOT.glob("actors/*/Cargo.toml")]
    return [f"--config=profile.checked.package.{name}.debug-assertions=false" for name in names if name != "troupe-base"]


def verdicts(binaries, table, wanted):
    """Yields each wanted bug with a search for it, and whether that search finds it."""
    for search in table["search"]:
        bugs = [bug for bug in search["bugs"] if bug in wanted]
        test = (binaries[search["binary"]], search["test"], search.get("environment", {}))
        if bugs:
            require_pass(*test)
        for bug in bugs:
            failure = failure_of(*test, bug)
            yield bug, search["test"], failure is not None and search.get("message", "") in failure

    for bug, search in table["simulator"].items():
        if bug in wanted:
            run = first_broken_run(binaries["simulator"], bug, **search)
            yield bug, run or search, run is not None


def first_broken_run(simulator, bug, options, promise=None, message=""):
    """Returns the options of the first run in which the bug breaks `promise`, or any if none is given, and the promise."""
    for seed in range(SEEDS_MAX):
        run = f"{options} --seed {seed}"
        test = (simulator, "replay", {"TROUPE_SIM_REPLAY": f"{run} --search 1"})
        if failure := failure_of(*test, bug):
            require_pass(*test)
            broken = re.search(r"broken: Some\(\((\w+), (.*)", failure)
            if broken and promise in (None, broken[1]) and message in broken[2]:
                return f"{run}: {broken[1]}"
    return None


def require_pass(binary, test, environment):
    if failure := failure_of(binary, test, environment, bug=""):
        sys.exit(f"{failure}error: {test} fails without a bug, with {environment}")


def failure_of(binary, test, environment, bug):
    """Runs one test. Returns its output if it fails, and None if it passes."""
    output = subprocess.run(
        [binary, "--exact", "--include-ignored", test],
        env=os.environ | environment | {"TROUPE_TEST_WHOLE": "1", "TROUPE_MUTATION": bug},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ).stdout

    # The exit code would take a renamed test for a pass, and a killed binary for a find.
    if "test result: ok. 1 passed" in output:
        return None
    if "test result: FAILED. 0 passed; 1 failed" in output:
        return output
    sys.exit(f"{output}error: {test} does not exist, or did not run to its end")


if __name__ == "__main__":
    main()
