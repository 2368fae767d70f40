"""Injects every sequence of up to three failures into the sender and the receiver, and checks their requests."""

import itertools
import time

from ..catalogue import for_each_kind
from ..devices import Device
from ..store import WAIT_SECONDS_MAX, User
from .audit import is_batch, is_for_ring, is_receipt_read, keys_in, receipt_in
from .network import Exchange

ATTEMPTS_OF_A_READ = 5
"""The client makes these by itself. A failure has to outlast them to reach the copy."""

WRITE_FAILURES = ["late", "lose", "unread", "slow", "deny", "overtaken"]
"""`unread` loses the answer, and the following read of the receipt fails too."""

WATCH_FAILURES = ["outage", "cut", "slow", "deny", "revoked"]


def sequences(failures: list[str]):
    return (sequence for length in (1, 2, 3) for sequence in itertools.product(failures, repeat=length))


@for_each_kind
def the_sender_counts_an_edit_once_through_any_three_failures(user: User, kind) -> None:
    device = kind()
    device.link.retry_after = 1
    device.link.releases_after_cancelling = True
    device.sync()

    for sequence in sequences(WRITE_FAILURES):
        user.log.append(f"{sequence}")
        script = WriteScript(user, sequence)
        device.link.any_fault = script.fault
        device.link.exchanges.clear()
        expected = user.partition.get("count").json(0)

        # A sequence goes on with the next edit if an earlier one gets through.
        while script.left:
            device.call("count")
            expected += 1
            device.sync()
        while device.call("status")["unsent"]:
            device.sync()

        device.link.release()
        assert device.call("entries") == user.items() == {"count": [str(expected + 1000 * script.overtakings)]}
        # A browser probes the node with HEAD after an outage.
        requests = [each for each in device.link.exchanges if "watch" not in each.query and each.method != "HEAD"]
        check_writes([each for each in requests if not is_for_ring(each)])


class WriteScript:
    def __init__(self, user: User, sequence: tuple[str, ...]) -> None:
        self.left = [*sequence]
        self.overtakings = 0
        self._user = user
        self._failing_reads = 0

    def fault(self, exchange: Exchange) -> str | None:
        if is_receipt_read(exchange) and self._failing_reads:
            self._failing_reads -= 1
            return "reset"
        if not is_batch(exchange) or not self.left:
            return None

        failure = self.left.pop(0)
        if failure == "overtaken":
            self.overtakings += 1
            return self._user.partition.incr("count", 1000)
        if failure == "unread":
            self._failing_reads = ATTEMPTS_OF_A_READ
            return "lose"
        return failure


def check_writes(exchanges: list[Exchange]) -> None:
    in_flight = None
    is_cancelled = False
    for exchange in exchanges:
        if is_receipt_read(exchange):
            # Before a cancellation has been answered, the receipt tells nothing.
            if is_cancelled and exchange.status == 200:
                in_flight = None
        elif receipt_in(exchange)["batch"]:
            assert not in_flight, "a batch is sent while the outcome of the last is unknown"
            in_flight = None if exchange.status else exchange
            is_cancelled = False
        else:
            assert in_flight, "a batch with a known outcome is cancelled"
            assert exchange.body[-1]["if"] == in_flight.body[-1]["if"], "a cancellation has another condition"
            assert receipt_in(exchange)["number"] == receipt_in(in_flight)["number"]
            is_cancelled = exchange.status not in (0, 429)

    for before, after in itertools.pairwise(filter(is_batch, exchanges)):
        assert before.fault != "slow" or after.sent_at >= before.sent_at + 1, "a request ignores Retry-After"
    if denied := next((each for each in exchanges if each.fault == "deny" and keys_in(each)), None):
        assert [*filter(is_batch, exchanges)][-1].key_id != denied.key_id, "a refused device keeps its credentials"


@for_each_kind
def the_receiver_resumes_and_misses_nothing_through_any_three_failures(user: User, kind) -> None:
    device = kind()
    device.link.retry_after = 1
    device.sync()

    for number, sequence in enumerate(sequences(WATCH_FAILURES)):
        user.log.append(f"{sequence}")
        script = WatchScript(device, sequence)
        device.link.any_fault = script.fault
        device.link.events = b""
        device.link.cut_streams()
        device.link.exchanges.clear()
        user.partition.set("news", number)

        results = [device.call("sync", WAIT_SECONDS_MAX)]
        while results[-1] is not True:
            results.append(device.call("sync", WAIT_SECONDS_MAX))
        assert not script.left and {*results} <= {True, *script.final_codes}, results
        assert device.call("entries") == user.items()
        assert device.call("lists") == {user.partition.key: "live"}

        assert b"event: reset" not in device.link.events, "a watch does not resume"
        assert not any(map(is_batch, device.link.exchanges)), "a device without edits writes"
        for before, after in itertools.pairwise(each for each in device.link.exchanges if "watch" in each.query):
            assert before.fault != "slow" or after.sent_at >= before.sent_at + 1, "a watch ignores Retry-After"
            assert before.status != 403 or after.key_id != before.key_id, "a denied device keeps its credentials"


class WatchScript:
    def __init__(self, device: Device, sequence: tuple[str, ...]) -> None:
        self.left = [
            each
            for failure in sequence
            for each in (["reset"] * ATTEMPTS_OF_A_READ if failure == "outage" else [failure])
        ]
        self.final_codes = [
            code for failure, code in (("deny", "AccessDenied"), ("revoked", "RevokedToken")) if failure in sequence
        ]
        """Those that `sync` may raise."""
        self._user = device.user

    def fault(self, exchange: Exchange) -> str | None:
        # A browser probes the node after an outage.
        if exchange.method == "HEAD":
            return "reset"

        failure = self.left.pop(0) if self.left else None
        if failure == "cut":
            self._user.partition.incr("changed during the watch")
        if failure == "revoked":
            return self._user.store.bucket.revoke(self._user.prefix)
        return failure


@for_each_kind
def pauses_grow_to_fifteen_seconds_and_end_at_a_call_of_sync(user: User, kind) -> None:
    def pauses() -> list[float]:
        times = [each.sent_at for each in device.link.exchanges if is_batch(each)]
        return [after - before for before, after in itertools.pairwise(times)]

    device = kind()
    for _ in range(2):
        device.sync()
        device.link.exchanges.clear()
        device.link.write_fault = lambda _: "invalid"
        device.call("count")
        time.sleep(100)
        assert sum(pauses()[:2]) < 1 and 7.5 < max(pauses()) < 15.1 and len(pauses()) < 35, pauses()
        assert device.call("lists") == {user.partition.key: "InvalidRequest"}

        for _ in range(3):
            assert device.call("sync", 0.2) == "InvalidRequest"
        device.link.write_fault = lambda _: None
        assert device.call("sync", 0.5) is True


@for_each_kind
def a_rate_limit_is_waited_out_and_is_no_outage(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.write_fault = lambda _: "slow"
    device.call("count")
    assert device.call("sync", 1) is False
    assert device.call("lists") == {user.partition.key: "SlowDown"}

    device.link.write_fault = lambda _: None
    device.link.exchanges.clear()
    assert device.call("sync", device.link.retry_after - 2) is False
    assert not any(map(is_batch, device.link.exchanges))
    assert device.sync() == user.items() == {"count": ["1"]}


@for_each_kind
def a_kill_at_any_moment_neither_loses_nor_retries_an_edit(user: User, kind) -> None:
    device = kind()
    for turns in range(1, 70, 2):
        before = int(device.sync().get("count", [0])[0])
        device.link.set_up(False)
        device.call("count")
        user.partition.incr("count", 1000)

        device.restart()
        device.link.set_up(True)
        device.freeze(device.tabs[0], turns)
        time.sleep(1)
        device.restart()
        assert device.sync() == user.items() == {"count": [str(before + 1001)]}
