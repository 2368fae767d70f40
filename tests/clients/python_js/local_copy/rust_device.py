"""Runs the scenarios for Python with the Rust device of client/local_copy/examples/device instead.

Both languages share the engine, so these runs test the Rust driver.
"""

import os
import subprocess

from .devices import PythonDevice

PROGRAM = os.environ.get("TROUPE_TEST_RUST_DEVICE")
"""The path of the device. If it is set, Rust replaces Python, and scenarios without Python are skipped."""

INAPPLICABLE = {
    "an_edit_with_an_expiry_or_of_a_receipt_is_refused_whole": "Rust's types allow no expiry",
    "a_late_batch_that_could_not_be_cancelled_counts_once": "the device cannot change its clock",
    "a_first_sync_comes_in_steps_and_shows_its_progress": "Rust combines the changes that a reader has not fetched",
}


class RustDevice(PythonDevice):
    def new_tab(self) -> subprocess.Popen:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        return subprocess.Popen([PROGRAM, self.url], cwd=self.folder, **pipes)

    def run(self, tab: subprocess.Popen, name: str, arguments: tuple):
        # Rust's JSON objects do not keep the order of the edits.
        if name in ("set", "setMany"):
            arguments = ([*arguments[0].items()], *arguments[1:])
        return super().run(tab, name, arguments)


def is_skipped(name: str, kinds: list[str]) -> bool:
    return bool(PROGRAM) and (name in INAPPLICABLE or "python" not in kinds)
