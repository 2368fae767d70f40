"""Tests examples/notes in Chromium, behind Caddy.

python -m notes processes FOLDER [PICTURE]    FOLDER is a built copy of the example; needs the variables of
                                              `troupe dev`, and `troupe`, `node` and `caddy` on the path
python -m notes compose FOLDER [PICTURE]      FOLDER is the example in the repository; needs the image `troupe`

PICTURE is a file for a screenshot, such as the README's docs/images/notes.png. Screenshots of search and
encryption are saved beside it.
"""

import shutil
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import sync_playwright

from . import attacks, library, picture, sign_in, scenarios, typists
from .sites import Compose, Processes


def main(kind: str, folder: str, picture_file: str | None = None) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with ExitStack() as cleanup, sync_playwright() as playwright:
        site = {"processes": Processes, "compose": Compose}[kind](Path(folder).resolve(), cleanup)
        # The certificate is from Caddy's own authority.
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--ignore-certificate-errors"]
        )
        devices = scenarios.Devices(browser, site)
        ann = devices.open("ann", viewport={"width": 1200, "height": 620})
        bob = devices.open("bob", viewport={"width": 360, "height": 720}, color_scheme="dark")

        scenarios.a_notebook_is_shared(site, ann, bob)
        typists.edit_together(ann, bob)
        scenarios.offline_edits_are_merged(ann, bob)
        scenarios.the_trash_keeps_a_note_with_its_late_edit(ann, bob)
        if picture_file:
            picture.take(devices, picture_file)
        scenarios.a_tab_opens_on_a_silent_network(site, ann, bob)
        attacks.an_identity_cannot_be_forged(site)
        attacks.another_site_cannot_call(site)
        attacks.a_share_opens_nothing_else(site, bob)
        attacks.an_owner_cannot_revoke_a_stranger(site, bob)
        if kind == "compose":
            attacks.a_damaged_value_can_be_discarded(ann, bob)
            attacks.text_that_is_typed_into_a_damaged_note_is_saved(ann, bob)
            attacks.a_costly_value_is_given_up(ann, bob)
        else:
            scenarios.a_developer_sees_edited_files(site, ann)
        scenarios.a_share_is_revoked(site, ann, bob)
        scenarios.a_reader_cannot_write(site, ann, bob)
        if kind == "compose":
            scenarios.notes_are_removed_from_a_device(site, ann)
            scenarios.a_notebook_is_declined_left_and_deleted(site, ann, bob)
            scenarios.edits_arrive_once_a_share_returns(site, ann, bob)
            scenarios.the_page_follows_a_change_of_user(bob)
        else:
            library.use(devices, picture_file and Path(picture_file).parent)
        # Bob is slowed down from here on.
        scenarios.limits_are_shown(site, bob)
        if kind == "compose":
            scenarios.notes_and_accounts_outlast_their_containers(site, devices)
            scenarios.a_removed_account_is_signed_out(site, bob)
            scenarios.the_guide_restores_accounts_and_opens_the_console(site, devices)
        else:
            ann.context.close()
            bob.context.close()
            attacks.a_default_restore_readmits_nobody(site)
            sign_in.use_a_service(site, devices)
        assert not devices.errors, devices.errors
    print("the notes example works")


main(*sys.argv[1:])
