"""Injects sequences of up to three faults into each retry loop of a client, and checks the requests that it sends.

`verdict` implements the rules of "Errors and retries" in client/behaviours.md.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise

from faults import FAULTS, FINER_KINDS, KINDS, RETRY_AFTER
from node import WATCHED, Attempt, Node
from store import Job
from trial import Client, Trial, step

ITEMS = {"a": "1", "b": "2", "c": "3"}
DEADLINE = 60
PAUSE_MAX = 5
# A holder renews after a third of it, and the rest outlasts the deadline of that call.
LONG_LEASE = 300
# After these, a client asks its function for other credentials.
RENEWING = ("expired", "disabled")

READ, IDENTIFIED, REPEATABLE, SINGLE = "read", "identified write", "deletion with a token", "other plain write"


def sweep(
    client: Client, *steps: dict, after: int = 0, depth: int = 3, node: Callable = Node, **options
) -> Iterator[tuple[Trial, list[Attempt]]]:
    """Runs `steps` once for each sequence of faults. The faults begin after the first `after` attempts.

    Yields each run, with its attempts from that point up to the first attempt without a fault. A sequence is extended
    only if the client made another attempt after it.
    """
    # Before its first plain write, Rust's client asks whether the server is Troupe. Concurrent calls would wait for the
    # first credentials, and so miss each other.
    asks_first = client.name == "Rust" and steps[-1]["call"] in ("insert", "write")
    is_cold = not asks_first and "beside" not in options

    pending = [()]
    while pending:
        faults = pending.pop()
        script = [None] * after + [*faults]
        trial = client.run(node(script), *steps, renewable=True, cold=is_cold, **options)
        attempts = trial.node.attempts[after:]
        if trial.node.script:
            assert "beside" in options, "the faults were not met"
            # All calls had connected before the turn of a refused connection came.
            continue
        yield trial, attempts[: len(faults) + 1]

        if len(faults) < min(len(attempts), depth):
            pending += [(*faults, fault) for fault in successors(faults)]


def successors(faults: tuple[str, ...]) -> Iterable[str]:
    """All single faults, pairs of the finer kinds, and triples of the kinds."""
    alphabet = (FAULTS, FINER_KINDS, KINDS)[len(faults)]
    return alphabet if set(faults) <= set(alphabet) else ()


def is_final(client: Client, safety: str, fault: str) -> bool:
    if client.name != "Rust":
        return FAULTS[fault].is_final
    # The page states which other faults end a call without an id.
    is_not_retried = safety != IDENTIFIED and fault in ("silent", "internal", "garbled")
    return FAULTS[fault].is_final or is_not_retried


def is_throttled_late(attempt: Attempt, first: Attempt) -> bool:
    return attempt.fault == "slow" and attempt.at - first.at + RETRY_AFTER >= DEADLINE * 3 / 4


def verdict(client: Client, trial: Trial, attempts: list[Attempt], safety: str) -> str | None:
    """Checks the attempts of the last call of a run, and returns the error class that the call must report, if any."""
    is_in_doubt = False
    for index, attempt in enumerate(attempts):
        if not attempt.fault:
            return None
        fault, earlier = FAULTS[attempt.fault], [attempt.fault for attempt in attempts[:index]]
        is_in_doubt |= fault.leaves_doubt and safety != READ
        error = "unknown" if is_in_doubt else fault.error
        is_last = attempt is attempts[-1]

        if is_final(client, safety, attempt.fault) or (is_in_doubt and safety == SINGLE):
            assert is_last, f"it goes on after {attempt.fault}"
            return error
        if is_last:
            elapsed = trial.last.at - attempts[0].at
            is_late = elapsed >= DEADLINE - PAUSE_MAX
            is_late |= is_throttled_late(attempt, attempts[0])
            is_corrected_in_vain = attempt.fault in ("skewed", "expired") and attempt.fault in earlier
            assert is_late or is_corrected_in_vain, f"it gives up after {attempt.fault}"
            return error
        check_retry(attempts[: index + 2], safety, is_in_doubt)


def check_retry(attempts: list[Attempt], safety: str, is_in_doubt: bool) -> None:
    """The last of `attempts` repeats the others."""
    failed, repetition = attempts[-2:]
    if failed.fault == "slow":
        assert RETRY_AFTER <= repetition.at - failed.at <= RETRY_AFTER + PAUSE_MAX, "the pause after a 429"
    elif failed.fault != "silent":
        assert repetition.at - failed.at <= PAUSE_MAX + 0.1, "the pause is too long"
    if not repetition.request:
        return

    sent = [attempt.request for attempt in attempts if attempt.request]
    assert all(bool(request.id) == (safety == IDENTIFIED) for request in sent), "only identified writes have an id"
    assert repetition.request.content == sent[0].content, "a repetition is another request"
    if is_in_doubt:
        assert repetition.request.id == sent[-2].id, "a write that may be applied has got another id"
    if failed.fault in RENEWING:
        tokens = [request.headers["x-amz-security-token"] for request in sent[-2:]]
        assert tokens[0] != tokens[1], "the credentials were not renewed"


def check_call(client: Client, call: dict, safety: str, result: object, depth: int = 3, after: int = 0) -> None:
    """`result` is that of the call without faults. `...` stands for any."""
    node = lambda script: Node(script, ITEMS)  # noqa: E731
    for trial, attempts in sweep(client, call, after=after, depth=depth, node=node):
        error = verdict(client, trial, attempts, safety)
        changes = trial.node.store.changes
        assert trial.last.error == error, f"expected {error}"
        assert error or result in (..., trial.last.value)
        if safety == READ or error not in (None, "unknown"):
            assert changes == 0, "something was stored"
        else:
            assert changes <= 1 or safety == REPEATABLE, "it was applied twice"
            assert changes or error, "it was not applied"

        if error and FAULTS[attempts[-1].fault].code and error != "unknown":
            assert trial.last.id == f"r{len(trial.node.attempts)}", "the error has not the id of its answer"


def reads_follow_the_rules(client: Client) -> None:
    check_call(client, step("get", "a"), READ, "1")
    check_call(client, step("get_many", ["b", "a"]), READ, ["2", "1"], depth=1)


def polls_follow_the_rules(client: Client) -> None:
    check_call(client, step("poll", "a", "t0", timeout=5), READ, "1")


def listings_follow_the_rules(client: Client) -> None:
    check_call(client, step("items", page_size=2), READ, ["1", "2", "3"], after=1)
    check_call(client, step("keys", page_size=2), READ, ["a", "b", "c"], after=1, depth=1)
    check_call(client, step("partitions", page_size=2), READ, ["a", "b", "c"], after=1, depth=1)


def writes_without_a_token_follow_the_rules(client: Client) -> None:
    mixed = step("write", {"key": "a", "value": "x", "token": "t1"}, {"key": "b", "value": "x"})
    check_call(client, step("insert", "a", "x"), SINGLE, '"e4"')
    check_call(client, step("delete_range", prefix="a"), SINGLE, 1, depth=1)
    check_call(client, mixed, SINGLE, ['"e4"', '"e5"'], depth=1)


def writes_with_a_token_follow_the_rules(client: Client) -> None:
    deletion, insertion = {"key": "a", "value": "delete", "token": "t1"}, {"key": "b", "value": "x", "token": "t2"}
    check_call(client, step("delete", "a", token="t1"), REPEATABLE, ...)
    check_call(client, step("write", deletion), REPEATABLE, ..., depth=1)
    check_call(client, step("insert", "a", "x", token="t1"), SINGLE, ..., depth=2)
    check_call(client, step("write", deletion, insertion), SINGLE, ..., depth=1)
    check_call(client, step("revoke", "users/"), REPEATABLE, None, depth=1)
    check_call(client, step("revoke", subject="bob"), REPEATABLE, None, depth=1)


def transactions_follow_the_rules(client: Client) -> None:
    mixed = step("write", {"key": "a", "value": "x"}, {"key": "new", "value": "x", "condition": "absent"})
    check_call(client, step("incr", "a"), IDENTIFIED, 2)
    check_call(client, mixed, IDENTIFIED, ['"e4"', '"e5"'], depth=2)
    for call, result in [
        (step("set", "a", "x"), '"e4"'),
        (step("set_many", {"a": "x", "b": "y"}), ['"e4"', '"e5"']),
        (step("transact", ["check", "a"], ["incr", "b"], ["get", "c"]), None),
        (step("create", "new", "x"), '"e4"'),
        (step("replace", "a", "x", etag='"e1"'), '"e4"'),
        (step("delete", "a"), True),
        (step("delete", "a", etag='"e1"'), True),
        (step("pop", "a"), "1"),
        (step("touch", "a", expires_in=500), True),
        (step("put", "work"), None),
        (step("hit", "visitor"), [True, 1]),
    ]:
        check_call(client, call, IDENTIFIED, result, depth=1)


def takes_follow_the_rules(client: Client) -> None:
    check_call(client, step("take", limit=2), IDENTIFIED, ["1", "2"])


def updates_follow_the_rules(client: Client) -> None:
    node = lambda script: Node(script, ITEMS)  # noqa: E731
    check_call(client, step("update", "a", deletes=True), IDENTIFIED, None, after=1, depth=1)
    for trial, attempts in sweep(client, step("update", "a"), after=1, node=node):
        error = verdict(client, trial, attempts, IDENTIFIED)
        assert trial.last.error == error, f"expected {error}"
        assert len(trial.notes) == 1, "the function ran again although no other writer was faster"
        assert trial.node.store.live()["a"] in {None: ["1+"], "unknown": ["1", "1+"]}.get(error, ["1"])


def passes(client: Client, attempts: list[Attempt]) -> bool:
    """Whether all faults of a sequence are of those that a call repeats, and leave it the time for that."""
    faults = [attempt.fault for attempt in attempts if attempt.fault]
    is_spent = faults.count("skewed") > 1 or faults.count("expired") > 1 or faults.count("silent") > 1
    is_spent |= any(is_throttled_late(attempt, attempts[0]) for attempt in attempts)
    return not is_spent and not any(is_final(client, IDENTIFIED, fault) for fault in faults)


def check_passing(attempts: list[Attempt]) -> None:
    """The attempts of an identified write within a longer scenario, which `passes`."""
    assert not attempts[-1].fault, "the call has given up"
    for count in range(2, len(attempts) + 1):
        is_in_doubt = any(FAULTS[attempt.fault].leaves_doubt for attempt in attempts[: count - 1])
        check_retry(attempts[:count], IDENTIFIED, is_in_doubt)


def check_endless_wait(client: Client, trial: Trial, attempts: list[Attempt]) -> None:
    """It ends only at a refusal that cannot pass, and reports no other."""
    assert set(trial.reported) <= {"unavailable", "unknown", "slow_down"}
    if passes(client, attempts):
        check_passing(attempts)
        assert not trial.last.error and not trial.reported
    elif trial.last.error:
        assert trial.last.error == FAULTS[trial.node.attempts[-1].fault].error in ("denied", "invalid")


def claims_follow_the_rules(client: Client) -> None:
    for trial, attempts in sweep(client, step("acquire"), lease=LONG_LEASE):
        check_endless_wait(client, trial, attempts)
        store = trial.node.store
        if not trial.last.error:
            assert store.items["lock"].exists, "it holds a lock that is free"
            assert store.changes == 1 or not passes(client, attempts)


def renewals_of_a_lock_follow_the_rules(client: Client) -> None:
    for trial, attempts in sweep(client, step("hold", LONG_LEASE + 10), after=1, lease=LONG_LEASE):
        may_be_applied = any(attempt.fault and FAULTS[attempt.fault].is_applied for attempt in attempts)
        if passes(client, attempts):
            check_passing(attempts)
        # A renewal whose outcome stays unknown has changed the ETag, and so costs the lock.
        if passes(client, attempts) or not may_be_applied or trial.last.result != "lock_lost":
            assert trial.last.result is None and not trial.node.store.live()


def releases_follow_the_rules(client: Client) -> None:
    steps = step("acquire"), step("release")
    for trial, attempts in sweep(client, *steps, after=1, lease=LONG_LEASE, depth=2):
        assert trial.last.result == (verdict(client, trial, attempts, IDENTIFIED) or True)
        assert trial.last.error or not trial.node.store.live()


def with_a_job(script: list) -> Node:
    return Node(script, jobs=[Job("first")])


def takes_of_a_worker_follow_the_rules(client: Client) -> None:
    for trial, attempts in sweep(client, step("work", 1, 1, then="leave"), node=with_a_job, lease=LONG_LEASE):
        check_endless_wait(client, trial, attempts)
        [job] = trial.node.store.jobs["p"].values()
        assert trial.last.error or trial.last.value == [[f"first#{job.attempts}", None]]
        assert job.attempts == 1 or not passes(client, attempts), "a fault has cost the job an attempt"


def renewals_of_a_job_follow_the_rules(client: Client) -> None:
    work = step("work", 1, LONG_LEASE + 10)
    for trial, attempts in sweep(client, work, after=1, node=with_a_job, lease=LONG_LEASE):
        is_acknowledged = not trial.node.store.names()
        assert trial.last.result == [["first#1", is_acknowledged]]
        assert trial.reported.count("lease_lost") == (not is_acknowledged)
        if passes(client, attempts):
            check_passing(attempts)
            assert is_acknowledged and not trial.reported
        elif not any(attempt.fault and FAULTS[attempt.fault].is_applied for attempt in attempts):
            assert is_acknowledged, "the renewals have ended after a refusal"


def settling_a_job_follows_the_rules(client: Client) -> None:
    for then, depth, left in [("ack", 3, []), ("retry", 1, ["first"])]:
        work = step("work", 1, 1, then=then)
        for trial, attempts in sweep(client, work, after=1, depth=depth, node=with_a_job, lease=LONG_LEASE):
            error = verdict(client, trial, attempts, IDENTIFIED)
            if error in ("denied", "invalid"):
                assert (trial.last.error, trial.reported) == (error, [])
            else:
                assert (trial.last.value, trial.reported) == ([["first#1", not error]], [error] if error else [])
            assert error or trial.node.store.names() == left

    for call in (step("ack"), step("retry"), step("extend")):
        for trial, attempts in sweep(client, step("take_jobs"), call, after=1, depth=1, node=with_a_job):
            assert trial.last.result == (verdict(client, trial, attempts, IDENTIFIED) or True)
            assert not trial.reported


def watches_follow_the_rules(client: Client) -> None:
    # The first stream breaks off within its second event.
    node = lambda script: Node(["cut", *script[1:]])  # noqa: E731
    for trial, attempts in sweep(client, step("watch", len(WATCHED)), after=1, node=node):
        faults = [attempt.fault for attempt in attempts]
        last = faults[-1]
        ends = [fault for fault in faults if fault and FAULTS[fault].is_final]
        assert ends in ([], [last]), "it goes on after a refusal that cannot pass"
        if last:
            is_corrected_in_vain = last in ("skewed", *RENEWING) and faults.count(last) > 1
            assert ends or is_corrected_in_vain, f"it gives up after {last}"
            assert trial.last.error == FAULTS[last].error
        else:
            assert trial.last.value == WATCHED and trial.reported
        for failed, repetition in pairwise(attempts):
            assert failed.fault != "slow" or repetition.at - failed.at >= RETRY_AFTER


def concurrent_calls_follow_the_rules(client: Client) -> None:
    """Where a client pipelines, the first fault meets all three calls."""
    node = lambda script: Node(script, ITEMS)  # noqa: E731
    beside = [[step("sleep", 1), call] for call in (step("incr", "b"), step("get", "c"))]
    for trial, attempts in sweep(client, step("sleep", 1), step("incr", "a"), beside=beside, node=node):
        stored = trial.node.store.live()
        for key, result in zip("ab", trial.results):
            before, after = ITEMS[key], str(int(ITEMS[key]) + 1)
            allowed = {int(after): [after], "unknown": [before, after]}.get(result, [before])
            assert stored[key] in allowed, f"{key} is {stored[key]} after {result}"
        assert trial.results[2] in ("3", "denied", "invalid", "unavailable", "slow_down")

        is_silent = any(attempt.fault in ("silent", "internal", "garbled") for attempt in attempts)
        if passes(client, attempts):
            assert trial.results[:2] == [2, 3] and (trial.results[2] == "3" or (is_silent and client.name == "Rust"))
        pipelines = trial.node.sent("pipeline")
        assert client.pipelines or not pipelines
        if client.pipelines and attempts[0].fault != "refused":
            assert len(pipelines[0].request.json["entries"]) == 3
        if attempts[0].fault in ("lost", "cut", "unapplied"):
            assert len(pipelines) <= 1, "a repetition does not travel alone"


def calls_move_to_the_next_endpoint(client: Client) -> None:
    """At once. Only a 429 and a correction keep a call at its node."""
    calls = [(step("get", "a"), READ), (step("incr", "a"), IDENTIFIED), (step("take"), IDENTIFIED)]
    calls += [(step("delete", "a", token="t1"), REPEATABLE), (step("insert", "a", "x"), SINGLE)]
    for call, safety in calls:
        for fault in FAULTS.keys() - {"refused", "silent"}:
            trial = client.run(Node([fault], ITEMS), call, endpoints=3, renewable=True)
            attempts = trial.node.attempts
            assert trial.last.error == verdict(client, trial, attempts, safety)
            if len(attempts) == 1:
                continue
            first, second = attempts
            if fault in ("slow", "skewed", *RENEWING):
                assert second.endpoint == 0
            else:
                assert second.endpoint == 1 and second.at - first.at < 0.005


def calls_find_the_one_sound_endpoint(client: Client) -> None:
    """Two of three have gone bad while the client was idle. A plain write is sent only to the third."""
    calls = [(step("get", "a"), "1"), (step("incr", "a"), 2), (step("insert", "a", "x"), '"e4"')]
    calls += [(step("poll", "a", "t0", timeout=100), "1"), (step("watch", 2), WATCHED[:2]), (step("acquire"), 4)]
    bad = ("refused", "reset", "frozen", "unapplied", "foreign", "portal")
    for call, result in calls:
        for first, second in zip(bad * 2, bad + bad[1:] + bad[:1]):
            node = Node(items=ITEMS).outage(first, endpoint=0).outage(second, endpoint=1)
            trial = client.run(node, step("sleep", 2), call, endpoints=3)
            assert trial.last.result == result
            assert trial.last.at < (30 if call["call"] in ("poll", "watch") else 8)
            assert [attempt.endpoint for attempt in node.sent("insert", "batch")] in ([], [2])
