"""Lets the Kotlin and Swift notes programs share a notebook with examples/notes in Chromium.

python -m notes.apps FOLDER KOTLIN SWIFT    as `python -m notes processes FOLDER`, with the two programs
"""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import Page, expect, sync_playwright

from . import scenarios
from .sites import PASSWORD, Processes


class Program:
    def __init__(self, path: str, site: Processes) -> None:
        self.command = [path, site.url, "ann", "ann/Home"]
        self.folder = site.scratch / Path(path).parent.name
        self.folder.mkdir()
        [authority] = site.scratch.glob("**/authorities/local/root.crt")
        self.environment = {**os.environ, "NOTES_CA": str(authority), "NOTES_PASSWORD": PASSWORD}

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "encoding": "utf-8"}
        return subprocess.Popen([*self.command, *arguments], cwd=self.folder, env=self.environment | variables, **pipes)

    def run(self, *arguments: str, complaint: str = "", **variables: str) -> dict[str, str]:
        """Returns the id of each note by its text."""
        process = self.start(*arguments, **variables)
        output, errors = process.communicate()
        assert process.returncode == 0 and complaint in errors and bool(errors) == bool(complaint), errors
        return {text: key for key, text in (line.split("  ", 1) for line in output.splitlines() if line)}


def share_a_notebook(page: Page, kotlin: Program, swift: Program) -> None:
    scenarios.submit(page, "New notebook", "Home")
    expect(scenarios.notebooks(page)).to_have_value("ann/Home")
    scenarios.write(page, "Browser", "tea")
    expect(scenarios.status(page)).to_have_text("Saved")

    for name, program, other in (("Kotlin", kotlin, swift), ("Swift", swift, kotlin)):
        # Without credentials, the note stays on the device until the next run.
        program.run("add", name, "süß 🍰", complaint="1 edits are not sent", NOTES_PASSWORD="wrong")
        assert program.run("list").keys() == other.run("list").keys() == {"Browser: tea", f"{name}: süß 🍰"}
        expect(scenarios.text(page, 0)).to_have_value("süß 🍰")

        with other.start("watch") as watch:
            try:
                scenarios.text(page, 0).fill("edited")
                assert any(line.endswith(f"{name}: edited\n") for line in watch.stdout), watch.stderr.read()
            finally:
                watch.kill()

        assert program.run("delete", program.run("list")[f"{name}: edited"]).keys() == {"Browser: tea"}
        expect(scenarios.cards(page)).to_have_count(1)


def main(folder: str, *programs: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with ExitStack() as cleanup, sync_playwright() as playwright:
        site = Processes(Path(folder).resolve(), cleanup)
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--ignore-certificate-errors"]
        )
        devices = scenarios.Devices(browser, site)
        share_a_notebook(devices.open("ann"), *(Program(path, site) for path in programs))
        assert not devices.errors, devices.errors
    print("the Kotlin and Swift programs share a notebook with the browser")


main(*sys.argv[1:])
