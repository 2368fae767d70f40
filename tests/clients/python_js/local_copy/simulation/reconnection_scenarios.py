"""Scenarios in which the browser drops a tab's connection to IndexedDB, as Safari does."""

import itertools
import math
import time

from ..catalogue import in_a_browser
from ..store import User, wait_until
from . import clock
from .browser_device import DROP_MANNERS, SimulatedBrowser

WRITERS_MAX = 16
"""As in the client's limits.js."""


def begin(device: SimulatedBrowser, turns: int, *call):
    """Starts a call in the first tab, and freezes the tab after `turns` tasks.

    Returns a function that thaws the tab and returns the call's result.
    """

    def finish():
        device.freeze(device.tabs[0], math.inf)
        thread.join()
        return results[0]

    results = []
    device.freeze(device.tabs[0], turns)
    thread = clock.Thread(lambda: results.append(device.call(*call, tab=0))).start()
    time.sleep(0.01)
    return finish


@in_a_browser
def an_edit_is_made_once_whenever_the_connection_is_dropped(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    expected = 0
    for manner, turns, rivals in itertools.product(DROP_MANNERS, range(1, 11), (0, 2)):
        finish = begin(device, turns, "count", 100)
        device.drop_connections(device.tabs[0], manner)
        # The other tab commits the same revision, or the revisions after it.
        for _ in range(rivals):
            device.call("count")
        assert finish() is None

        expected += 100 + rivals
        assert device.call("entries", tab=0) == {"count": [str(expected)]}, (manner, turns, rivals)
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": [str(expected)]}


@in_a_browser
def a_sync_retries_nothing_whenever_the_connection_is_dropped(user: User, kind) -> None:
    device = kind()
    device.sync()
    for number, (turns, manner) in enumerate(zip(range(1, 90), itertools.cycle(DROP_MANNERS)), 1):
        device.link.set_up(False)
        device.call("count")
        user.partition.incr("count", 1000)
        device.link.set_up(True)

        finish = begin(device, turns, "sync", 60)
        time.sleep(0.5)
        device.drop_connections(device.tabs[0], manner)
        assert finish() is True
        assert device.call("entries") == user.items() == {"count": [str(1001 * number)]}, (manner, turns)


@in_a_browser
def a_read_outlasts_a_dropped_connection(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.call("set", {"a": "1", "b": "2"})
    for manner, turns, reverse in itertools.product(DROP_MANNERS, range(1, 5), (False, True)):
        finish = begin(device, turns, "keys", {"reverse": reverse})
        device.drop_connections(device.tabs[0], manner)
        assert finish() == sorted("ab", reverse=reverse)


@in_a_browser
def reconnecting_outlasts_opens_that_fail_or_hang_and_leaks_no_connection(user: User, kind) -> None:
    device = kind()
    for number, faults in enumerate(itertools.product(["fail", "hang", "slow", "dead"], repeat=2), 1):
        device.drop_connections(device.tabs[0], "event", faults)
        assert device.call("count") is None
        assert device.sync() == user.items() == {"count": [str(number)]}

    time.sleep(30)
    assert device.call("erase", False) is None
    assert not device.call("stored")


@in_a_browser
def a_visible_tab_that_cannot_reconnect_closes_and_another_leads(user: User, kind) -> None:
    device = kind()
    device.open()
    leader = device.tabs[1]
    device.set_hidden(leader, True)
    device.drop_connections(leader, "event", ["fail"] * 30)
    assert device.call("count") is None
    assert device.sync() == user.items() == {"count": ["1"]}

    device.set_hidden(leader, False)
    device.drop_connections(leader, "event", ["fail"] * 30)
    device.call("count", tab=0)
    assert device.call("count") == device.call("status")["error"] == "StorageUnavailable"
    wait_until("the other tab sends", lambda: user.items() == {"count": ["2"]})


@in_a_browser
def a_copy_whose_writes_keep_failing_stays_readable(user: User, kind) -> None:
    device = kind()
    device.call("count")
    device.sync()
    device.configure(failsWrites=True)
    assert device.call("countOrFail") == "UnknownError"
    assert device.call("entries") == {"count": ["1"]}

    device.configure(failsWrites=False)
    device.call("count")
    assert device.sync() == user.items() == {"count": ["2"]}


@in_a_browser
def an_edit_whose_outcome_cannot_be_learned_is_not_retried(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    outcomes = set()
    for turns in range(1, 11):
        device.call("set", {"count": "0"})
        time.sleep(0.1)
        finish = begin(device, turns, "count", 100)
        device.drop_connections(device.tabs[0], "event")
        for _ in range(WRITERS_MAX):
            device.call("close")
            device.open_copy()
            device.call("count")

        outcomes.add((finish(), int(device.call("entries")["count"][0]) - WRITERS_MAX))
        device.call("close", tab=0)
        device.open_copy(tab=0)
    assert outcomes == {(None, 100), ("StorageUnavailable", 0), ("StorageUnavailable", 100)}, outcomes


@in_a_browser
def reconnecting_does_not_revive_a_copy_that_was_erased_or_cleared(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    removals = [lambda: device.call("eraseAll", "ann", True), device.clear_storage]
    # A new copy passes through the revision that the interrupted commit expects.
    for remove, turns, new_edits in itertools.product(removals, (2, 5, 6, 7), (None, 0, 1, 2, 3, 4)):
        device.call("close")
        device.open_copy(tab=0)
        device.call("set", {"secret": "old"}, tab=0)
        finish = begin(device, turns, "set", {"secret": "new"})
        device.drop_connections(device.tabs[0], "event")

        remove()
        if new_edits is not None:
            device.open_copy()
            for _ in range(new_edits):
                device.call("count")
        finish()
        wait_until("it closes", lambda: device.call("status", tab=0)["error"] == "Closed")
        assert device.call("entries", tab=0) == "Closed"

        if new_edits is None:
            assert not device.call("stored")
        else:
            assert device.call("entries") == ({"count": [str(new_edits)]} if new_edits else {})
            device.call("erase", True)


@in_a_browser
def a_tab_that_reconnects_does_not_block_the_deletion_of_its_copy(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    for turns in range(8):
        device.call("count")
        time.sleep(0.1)
        # A full device deletes the database without first marking the copy as erased.
        device.set_full(True)
        device.freeze(device.tabs[0], turns)
        device.drop_connections(device.tabs[0], "event")
        time.sleep(0.01)
        assert device.call("erase", True) is None

        device.freeze(device.tabs[0], math.inf)
        wait_until("the database is deleted", lambda: not device.call("stored"))
        assert device.call("entries", tab=0) == "Closed"
        device.set_full(False)
        for tab in (0, 1):
            device.open_copy(tab=tab)


@in_a_browser
def a_copy_closes_if_its_storage_has_gone_back_while_it_reconnects(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    backup = device.back_up()
    device.call("count")
    device.drop_connections(device.tabs[0], "event", ["fail"])
    device.restore(backup)
    assert device.call("count") == "Closed"


@in_a_browser
def erasing_succeeds_whenever_the_connection_is_dropped(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    for manner, turns in itertools.product(DROP_MANNERS, range(1, 11)):
        device.call("count")
        finish = begin(device, turns, "erase", True)
        device.drop_connections(device.tabs[0], manner)
        assert finish() is None and not device.call("stored"), (manner, turns)
        device.open_copy()
