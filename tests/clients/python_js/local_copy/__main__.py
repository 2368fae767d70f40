"""Tests Python's `LocalCopy` and JavaScript's `LocalCopy` (in Chromium) together, against real nodes.

    python -m local_copy TROUPE PACKAGE NODES TRIAL...

PACKAGE is the directory of the JavaScript client. Each TRIAL selects what to run: SEED or SEED:STEPS for random_run.py,
prefix:SEED or prefix:SEED:STEPS for prefix_run.py, the name of a scenario or of its module, `scenarios` for all
scenarios, `sample` for the scenarios that CI runs, or `benchmark` or `benchmark:ITEMS` for benchmark.py, and likewise `encryption_benchmark`. A seed
determines the steps, but which request gets a fault also depends on timing.
"""

import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from playwright.sync_api import sync_playwright

from . import benchmark, catalogue, encryption_benchmark, prefix_run, random_run, rust_device
from .devices import BrowserDevice, PythonDevice, serve_page
from .store import ProxyLink, Store, User

BENCHMARKS = {"benchmark": benchmark, "encryption_benchmark": encryption_benchmark}


def main(troupe: str, package: str, nodes: str, *trials: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright, ExitStack() as cleanup:
        store = Store(troupe, Path(folder), cleanup, int(nodes))
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page_url = serve_page(Path(package))
        process_device = rust_device.RustDevice if rust_device.PROGRAM else PythonDevice

        def run(name: str, trial, *arguments) -> None:
            began = time.monotonic()
            with ExitStack() as devices:
                user = User(store, devices, ProxyLink)
                kinds = {
                    "python": lambda **options: process_device(user, Path(folder), page_url, options),
                    "javascript": lambda **options: BrowserDevice(user, browser, page_url, options),
                }
                try:
                    trial(user, *[kinds.get(argument, argument) for argument in arguments])
                except BaseException:
                    print(f"FAILED on {nodes} nodes: {name} {arguments}", *user.log, store.logs(), sep="\n")
                    raise
            print(f"passed on {nodes} nodes in {time.monotonic() - began:.0f} s: {name} {arguments}", flush=True)

        for trial in trials:
            if trial[0].isdigit():
                run("random_run", random_run.play, "python", "javascript", *map(int, trial.split(":")))
                continue
            if trial.startswith("prefix:"):
                run("prefix_run", prefix_run.play, "python", "javascript", *map(int, trial.split(":")[1:]))
                continue
            if module := BENCHMARKS.get(trial.partition(":")[0]):
                measure = partial(module.measure, playwright.chromium, page_url)
                run("benchmark", measure, *map(int, trial.split(":")[1:]))
                continue
            for scenario in catalogue.select(trial, catalogue.REAL):
                for kinds in scenario.casts:
                    if not rust_device.is_skipped(scenario.function.__name__, kinds):
                        run(scenario.function.__name__, scenario.function, *kinds)


main(*sys.argv[1:])
