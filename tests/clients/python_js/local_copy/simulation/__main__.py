"""Tests Python's and JavaScript's `LocalCopy` under virtual time, against a model of the server.

    python -m local_copy.simulation PACKAGE TRIAL...

PACKAGE is the directory of the JavaScript client. Each TRIAL selects what to run: `scenarios` for all scenarios, the
name of a scenario or of its module, SEED or SEED:STEPS for random_run.py, or prefix:SEED or prefix:SEED:STEPS for
prefix_run.py. Adding `python` or `javascript` skips the scenarios that use only the other language, and gives
prefix_run.py only such devices. With `encrypted`, the devices of all later trials encrypt. dishonest:SEED
runs the server of dishonest_scenarios.py.
"""

import os
import random
import secrets
import signal
import sys
import tempfile
import time
import traceback
import zlib
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from troupe_k2v._copy import _native

from .. import catalogue, prefix_run, random_run
from ..store import User
from . import audit, clock, dishonest_scenarios, encrypted, python_device
from .browser_device import Browser, SimulatedBrowser
from .model import Store
from .network import LINKS, SimulatedLink
from .python_device import SimulatedPython


def main(package: str, *trials: str) -> None:
    # An event loop installs a handler of its own in place of the usual one.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    python_device.install()
    catalogue.check()
    languages = {*trials} & {*catalogue.LANGUAGES} or {*catalogue.LANGUAGES}

    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        browser = Browser(Path(package), Path(folder) / "browser")
        cleanup.callback(browser.close)
        start = partial(run, browser, Path(folder))
        for trial in trials:
            if trial == "encrypted":
                start = partial(start, is_encrypted=True)
            elif trial.startswith("dishonest:"):
                start(dishonest_scenarios.play, [max(languages), min(languages), int(trial.split(":")[1])])
            elif trial[0].isdigit():
                start(random_run.play, ["python", "javascript", *map(int, trial.split(":"))])
            elif trial.startswith("prefix:"):
                kinds = [max(languages), min(languages)]
                start(prefix_run.play, [*kinds, *map(int, trial.split(":")[1:])])
            elif trial not in languages:
                for scenario in catalogue.select(trial, catalogue.SIMULATED):
                    for kinds in scenario.casts:
                        if languages & {*kinds}:
                            start(scenario.function, kinds)


def run(browser: Browser, folder: Path, trial, arguments: list, is_encrypted: bool = False) -> None:
    def play() -> None:
        browser.start(seed)
        with user.cleanup:
            trial(user, *[kinds.get(argument, argument) for argument in arguments])
        for link in LINKS.values():
            audit.check(link.record)

    if is_encrypted and not catalogue.may_encrypt(trial):
        return
    name = f"{trial.__name__} {arguments}" + (" encrypted" if is_encrypted else "")
    seed = zlib.crc32(name.encode())
    random.seed(seed)
    # Derive random names from the seed, because they determine the order of items and thus the whole run.
    secrets.token_hex = lambda size: random.randbytes(size).hex()
    clock.now = 0.0
    LINKS.clear()

    # In the random run, a tab's steps take time, so that its tasks overtake each other.
    disk_ms = 2 if trial in (random_run.play, prefix_run.play) else 0
    store = encrypted.Store(rotates=disk_ms > 0) if is_encrypted else Store()
    user = User(store, ExitStack(), SimulatedLink)
    kinds = {
        "python": lambda user=user, **options: SimulatedPython(user, folder, "", options),
        "javascript": lambda user=user, **options: SimulatedBrowser(user, browser, disk_ms, options),
    }
    began = time.perf_counter()
    try:
        _native.attached(lambda: clock.run(play))
    except BaseException:
        print(f"FAILED in the simulation at {clock.now:.3f} s: {name}", *user.log[-60:], sep="\n")
        raise
    print(f"passed in {time.perf_counter() - began:.2f} s: {name}", flush=True)


if __name__ == "__main__":
    status = 0
    try:
        main(*sys.argv[1:])
    except BaseException:
        traceback.print_exc()
        status = 1
    # An orderly end would run the `finally` blocks of all killed processes.
    sys.stdout.flush()
    os._exit(status)
