"""Behaviours that need a specific response at a specific time. Each runs for every client."""

import base64
import json
import math
from functools import partial
from itertools import pairwise, permutations, product

from faults import FAULTS, Fault, Late, Raw, slow
from node import EVENTS, STREAM, TOKEN, WATCHED, Attempt, Node, event, item_event
from store import Job, encode
from trial import Client, Trial, step

ITEMS = {"a": "1", "b": "2", "c": "3"}
SOON = 2_000_000_000.5
"""A Unix time of expiry."""
OVERRUN = 1.1
"""Python gives an attempt or a probe a second, even if the deadline is nearer."""


def gaps(attempts: list[Attempt]) -> list[float]:
    return [later.at - earlier.at for earlier, later in pairwise(attempts)]


def ids(attempts: list[Attempt]) -> set[str]:
    return {attempt.request.id for attempt in attempts if attempt.request}


def expiry_of(op: dict) -> dict:
    return {name: op[name] for name in ("ttl", "expires") if op.get(name) not in (None, "never")}


def held(seconds: float, script: list = ()) -> Node:
    """A node at which somebody else has the lock."""
    node = Node(script)
    node.store.put("lock", "other", ttl=seconds)
    return node


# --- Attempts and deadlines


def calls_without_an_id_make_five_attempts(client: Client) -> None:
    for call, fault, error in [
        (step("get", "a"), "lost", "unavailable"),
        (step("get_many", ["a"]), "unapplied", "unavailable"),
        (step("insert", "a", "x"), "unapplied", "unavailable"),
        (step("delete", "a", token="t1"), "lost", "unknown"),
        (step("watch", 1), "unapplied", "unavailable"),
    ]:
        trial = client.run(Node([fault] * 9), call)
        assert (trial.last.error, len(trial.node.attempts)) == (error, 5)
        assert 0 < trial.last.at < 1.6, "the pauses double from at most 0.1 s"

    # Refusals for a rate do not count.
    trial = client.run(Node(["unapplied", "slow"] * 4, ITEMS), step("get", "a"))
    assert trial.last.value == "1"


def identified_write_is_retried_until_its_deadline(client: Client) -> None:
    for deadline in (8, 60):
        for fault, errors in [
            ("refused", ["unavailable"]),
            ("foreign", ["unavailable"]),
            # Python knows that it has sent each copy once. A browser or hyper may have sent another by itself.
            ("unapplied", ["unknown" if client.name in ("JavaScript", "Rust") else "unavailable"]),
            ("lost", ["unknown"]),
            ("frozen", ["unknown"]),
        ]:
            node = Node().outage(fault)
            trial = client.run(node, step("sleep", 1), step("incr", "a"), deadline=deadline)
            # A random pause may end in the last millisecond, and leave the next copy no time for its answer.
            is_cut_short = client.name == "Rust" and trial.last.at - 1 > deadline - 0.001
            assert trial.last.error in errors or is_cut_short
            assert deadline - 5 <= trial.last.at - 1 <= deadline + 1.1
            assert len(ids(node.attempts)) <= 1 or fault == "foreign"
            assert 3 <= len(node.attempts) < 70, "a silent node uses up only a part of the deadline, and pauses grow"
            assert fault == "frozen" or max(gaps(node.attempts)) <= 5.1

    # The cluster forgets an id after ten minutes, however long the call was asked to wait.
    trial = client.run(Node(["silent"] * 99), step("take", wait=20), deadline=600)
    assert trial.last.error == "unknown" and 595 <= trial.last.at < 601.1

    trial = client.run(Node().outage("refused", end=50), step("sleep", 1), step("incr", "a"))
    assert trial.last.value == 1
    assert client.run(Node(["lost", *["refused"] * 99]), step("incr", "a"), deadline=5).last.error == "unknown"


def error_prefers_a_response_to_a_failed_connection(client: Client) -> None:
    for call in (step("get", "a"), step("insert", "a", "x"), step("incr", "a"), step("acquire", wait=3)):
        # Two of three nodes are down, and the third cannot reach a quorum.
        trials = []
        for live in range(3):
            node = Node(["unapplied"] * 999)
            for dead in {0, 1, 2} - {live}:
                node.outage("refused", endpoint=dead)
            trials.append(client.run(node, step("sleep", 1), call, endpoints=3, deadline=3))

        # The only node goes down after its response.
        if call["call"] != "acquire":
            trials.append(client.run(Node(["unapplied", *["refused"] * 99]), call, deadline=3))

        for trial in trials:
            assert "ServiceUnavailable" in trial.last.message, trial
            assert trial.last.error == "unavailable" or "only one attempt" in trial.last.message, trial


def deadline_bounds_calls_without_an_id(client: Client) -> None:
    for endpoints in (1, 2):
        for call, errors in [
            (step("get", "a"), ["unavailable"]),
            (step("get_many", ["a"]), ["unavailable"]),
            (step("items"), ["unavailable"]),
            # Among several endpoints, it is not sent unless one answers a probe.
            (step("insert", "a", "x"), ["unknown", "unavailable"][:endpoints]),
            (step("insert", "a", "x", token="t1"), ["unknown", "unavailable"][:endpoints]),
        ]:
            trial = client.run(Node().outage("frozen"), step("sleep", 3), call, deadline=4, endpoints=endpoints)
            assert trial.last.error in errors and 1 <= trial.last.at - 3 <= 4 + OVERRUN * endpoints

    # The attempts share it.
    slow_failure = Raw((3, '{"code": "ServiceUnavailable", "message": ""}'), status=503)
    trial = client.run(Node([slow_failure] * 5), step("get", "a"), deadline=8)
    assert trial.last.error == "unavailable" and len(trial.node.attempts) == 3 and trial.last.at <= 8 + OVERRUN

    # A poll is silent by design, and waits anew after a broken connection.
    node = Node([Raw((40,), length=9)])
    node.plan(70, lambda: node.store.put("a", "1"))
    node.store.put("a", "0")
    trial = client.run(node, step("poll", "a", "t1", timeout=50), deadline=4)
    assert trial.last.value == "1"


def write_without_a_connection_is_unavailable(client: Client) -> None:
    for cold, endpoints, deadline in product((False, True), (1, 3), (2, 5)):
        for call in (step("incr", "a"), step("insert", "a", "x"), step("acquire", wait=1)):
            # Two concurrent additions share a pipeline.
            for beside in ([], [[step("sleep", 1), call]]):
                node = Node().outage("unplugged", start=0 if cold else 1)
                options = {"cold": cold, "endpoints": endpoints, "deadline": deadline}
                trial = client.run(node, step("sleep", 1), call, beside=beside, **options)
                assert set(trial.results) == {"unavailable"}
                assert call["call"] == "acquire" or trial.last.at - 1 <= deadline + OVERRUN

    # A copy that was sent earlier stays in doubt.
    trial = client.run(Node(["silent"]).outage("unplugged"), step("incr", "a"), deadline=8)
    assert trial.last.error == "unknown"


def deadline_covers_the_probes_of_silent_endpoints(client: Client) -> None:
    for cold, deadline, idle in product((False, True), (2, 3, 5), (1, 40)):
        for call in (step("get", "a"), step("incr", "a"), step("insert", "a", "x")):
            node = Node().outage("frozen", start=0 if cold else 1)
            trial = client.run(node, step("sleep", idle), call, cold=cold, endpoints=5, deadline=deadline)
            assert trial.last.error and trial.last.at - idle <= deadline + OVERRUN


def only_a_node_proves_the_address(client: Client) -> None:
    for fault in ("refused", "foreign"):
        trial = client.run(Node().outage(fault, start=0), step("incr", "a"), cold=True)
        assert (trial.last.error, len(trial.node.attempts)) == ("unavailable", 5)

    # A rejection also proves that the address is a node's, and an attempt that may have arrived must be resolved.
    node = Node(["denied"]).outage("refused", end=30)
    assert client.run(node, step("get", "a"), step("sleep", 1), step("incr", "a"), cold=True).last.value == 1
    assert client.run(Node(["lost", *["refused"] * 8]), step("incr", "a"), cold=True).last.value == 1


def certificate_of_a_portal_is_an_outage(client: Client) -> None:
    trial = client.run(Node().outage("untrusted", start=0), step("incr", "a"), cold=True)
    assert trial.last.error == "unavailable" and trial.last.at < 2

    assert client.run(Node().outage("untrusted", end=20), step("sleep", 1), step("incr", "a")).last.value == 1
    node = Node([stream(STREAM["reset"], 2)]).outage("untrusted", end=20)
    assert client.run(node, step("watch", 2)).last.value == WATCHED[:2]


def only_a_recorded_refusal_resolves_a_lost_answer(client: Client) -> None:
    for refusal, error in [
        (Fault(403, "QuotaExceeded"), "denied"),
        (Fault(409, "TooManyConcurrentValues"), "invalid"),
        (Fault(412, "PreconditionFailed"), "precondition"),
        (Fault(403, "RevokedToken"), "unknown"),
        (Fault(400, "IdempotencyKeyExpired"), "unknown"),
        (Fault(400, "IdempotencyKeyTooNew"), "unknown"),
        (Fault(404, "NoSuchBucket"), "unknown"),
        (slow(100), "unknown"),
    ]:
        for call in (step("incr", "a"), step("create", "a", "x"), step("take")):
            trial = client.run(Node(["reset", refusal]), call)
            assert (trial.last.error, len(trial.node.attempts)) == (error, 2)

    # Without an id, nothing is recorded.
    node = Node(["reset", Fault(403, "QuotaExceeded")])
    assert client.run(node, step("delete", "a", token="t1")).last.error == "unknown"


def doubt_outlasts_the_attempts_after_it(client: Client) -> None:
    for between in ("refused", "unapplied", "foreign", "slow"):
        for doubt in ("lost", "gateway"):
            for correction in ("skewed", Fault(400, "IdempotencyKeyExpired"), Fault(400, "IdempotencyKeyTooNew")):
                trial = client.run(Node([doubt, between, correction]), step("incr", "a"))
                assert trial.last.result in (1, "unknown") and trial.node.store.live() == {"a": "1"}
                assert len(ids(trial.node.attempts)) == 1

        for call in (step("incr", "a"), step("delete", "a", token="t1")):
            for script in (["lost", between, "denied"], [between, "lost", "denied"], ["lost", *[between] * 99]):
                assert client.run(Node(script), call, deadline=8).last.error == "unknown"

        # A wait that began anew would take a second item, and lose the first.
        trial = client.run(Node(["lost", between, slow(100)], ITEMS), step("take", wait=300))
        assert trial.last.result in (["1"], "unknown") and [*trial.node.store.live()] == ["b", "c"]

    for call in ("acquire", "take_jobs"):
        for fault in ("refused", "unapplied"):
            node = Node(["lost", *[fault] * 99], jobs=[Job("first")])
            assert client.run(node, step(call, wait=3)).last.error == "unknown"


def one_entry_decides_how_a_batch_is_retried(client: Client) -> None:
    plain = {"key": "a", "value": "x"}
    covered = [{"key": "b", "value": "delete", "token": "t2"}, {"key": "c", "value": "delete", "token": "t3"}]
    conditional = {"key": "new", "value": "x", "condition": "absent"}
    for entries, error, changes in [
        (covered, None, 2),
        ([plain, *covered], "unknown", 1),
        ([plain | {"token": "t1"}, *covered], "unknown", 1),
        ([plain | {"expires_in": 5}, covered[0]], "unknown", 1),
        ([conditional, *covered], None, 1),
        ([conditional, plain, covered[0]], None, 1),
    ]:
        for ordered in permutations(entries):
            trial = client.run(Node(["lost"], ITEMS), step("write", *ordered))
            assert (trial.last.error, trial.node.store.changes) == (error, changes)


def one_operation_makes_a_transaction_a_write(client: Client) -> None:
    reads = [["check", "a"], ["get", "b"]]
    for action in ("set", "delete", "pop", "incr", "touch", "enqueue"):
        for at in range(3):
            trial = client.run(Node(["lost"], ITEMS), step("transact", *reads[:at], [action, "c"], *reads[at:]))
            assert (trial.last.error, trial.node.store.changes, len(trial.node.attempts)) == (None, 1, 2)

    for ops in (reads, reads[:1], reads[1:]):
        trial = client.run(Node(["lost", "denied"], ITEMS), step("transact", *ops))
        assert trial.last.error == "denied" and ids(trial.node.attempts) == {None}


def statuses_have_their_classes(client: Client) -> None:
    for fault, error in [
        (Fault(401, "Unauthorized"), "denied"),
        (Fault(403, "ExpiredToken"), "denied"),
        (Fault(403, "RevokedToken"), "denied"),
        (Fault(404, "NoSuchBucket"), "invalid"),
        (Fault(400, "KeyTooLong"), "invalid"),
        *((Fault(status), "invalid") for status in (413, 414, 431)),
    ]:
        for call in (step("get", "a"), step("insert", "a", "x"), step("incr", "a")):
            trial = client.run(Node([fault]), call)
            assert (trial.last.error, len(trial.node.attempts)) == (error, 1)
    # Only the refusal that a rate limit or a lock expects is an answer.
    for call in (step("hit", "visitor"), step("acquire")):
        assert client.run(Node([Fault(412, "PreconditionFailed")]), call).last.error == "precondition"
    assert client.run(Node(), *[step("hit", "visitor")] * 3).results == [[True, 1], [True, 0], [False, 0]]

    for status in (302, 400, 401, 403, 412):
        assert client.run(Node([Fault(status)]), step("insert", "a", "x")).last.error is None


def answer_with_too_few_results_is_garbled(client: Client) -> None:
    one_result = Raw('{"results": [{"sk": "a", "ct": "t1", "etag": "e"}]}')
    trial = client.run(Node([one_result]), step("set_many", {"a": "x", "b": "y"}))
    assert trial.last.value == ['"e1"', '"e2"'] and len(ids(trial.node.attempts)) == 1

    writes = step("write", {"key": "a", "value": "x"}, {"key": "b", "value": "y"})
    assert client.run(Node([Raw('[{"ct": "t1", "etag": "e"}]')]), writes).last.error == "unknown"
    assert client.run(Node([Raw("[]")]), step("insert", "a", "x")).last.error == "unknown"


def each_call_has_an_id_of_its_own(client: Client) -> None:
    trial = client.run(Node(), *[step("incr", "a")] * 3, step("put", "x"), step("put", "x"))
    assert trial.results == [1, 2, 3, None, None]
    assert len(set(trial.node.store.names())) == 2


def timeout_counts_silence(client: Client) -> None:
    assert client.run(Node([Late(29)], ITEMS), step("insert", "a", "x")).last.error is None
    assert client.run(Node([Late(31)], ITEMS), step("insert", "a", "x")).last.error == "unknown"

    # The deadline and the wait for a job end during this answer.
    job = f'{{"sk": "~job/1", "name": "big", "attempts": 1, "v": ["{encode("x")}"]}}'
    trickle = Raw(('{"items": [', *[8, " "] * 10, job, "]}"))
    trial = client.run(Node([trickle]), step("take_jobs"))
    assert trial.last.value == ["big#1"] and len(trial.node.attempts) == 1

    # These bodies take 20 s at the slowest pace.
    large = "x" * (160 << 10)
    assert client.run(Node([Late(45)]), step("insert", "a", large)).last.error is None
    trial = client.run(Node([Late(30)]), step("set", "a", large))
    assert trial.last.error is None and len(trial.node.attempts) == 1


def useless_retry_after_causes_no_busy_loop_and_no_endless_pause(client: Client) -> None:
    for header in ("0", "-1", "soon", ""):
        trial = client.run(Node([slow(header)] * 3, ITEMS), step("get", "a"))
        assert trial.last.value == "1" and min(gaps(trial.node.attempts)) >= 1

    trial = client.run(Node([slow(10**10)]), step("watch", 1))
    assert trial.reported == ["slow_down"] and 3600 <= trial.last.at < 3606


def slow_down_leaves_the_last_quarter_of_the_deadline(client: Client) -> None:
    for call in (step("get", "a"), step("insert", "a", "x"), step("incr", "a"), step("take")):
        assert client.run(Node([slow(44)], ITEMS), call).last.error is None
        trial = client.run(Node([slow(46)], ITEMS), call)
        assert trial.last.error == "slow_down" and trial.last.at < 1
        trial = client.run(Node([slow(20)] * 3, ITEMS), call)
        assert trial.last.error == "slow_down" and 40 <= trial.last.at <= 45


def waits_outlast_a_rate_beyond_the_deadline(client: Client) -> None:
    def node() -> Node:
        return Node([slow(100)] * 2, ITEMS, [Job("first")])

    for call, options in [("take", {"wait": 300}), ("take_jobs", {"wait": 300}), ("acquire", {"wait": 300})]:
        trial = client.run(node(), step(call, **options))
        assert trial.last.value and 200 <= trial.last.at < 215
        trial = client.run(node(), step(call, wait=150))
        assert trial.last.error == "slow_down" and 100 <= trial.last.at < 110
    for call in (step("watch", 1), step("work", 1, 1)):
        trial = client.run(node(), call)
        assert trial.last.value and 200 <= trial.last.at < 215


# --- Clocks, regions and credentials


def clock_and_region_are_corrected(client: Client) -> None:
    for offset in (-7200, -700, 400, 7200):
        for call in (step("incr", "a"), step("create", "new", "x"), step("take"), step("get", "a"), step("watch", 1)):
            node = Node(items=ITEMS)
            node.clock_offset = offset
            trial = client.run(node, call, step("incr", "b"), cold=True)
            assert not trial.outcomes[0][0].error and trial.last.value == 3
            assert node.attempts[-1].at - node.attempts[0].at < 0.005, "a correction needs no pause"
            assert sum(attempt.request.body.count('"b"') for attempt in node.attempts) == 1, "it was not remembered"

        # A revocation is dated by the same clock as the credentials that it ends.
        for revoke, scope in [
            (step("revoke", "users/"), {"prefix": "users/"}),
            (step("revoke", subject="bob"), {"subject": "bob"}),
        ]:
            node = Node()
            node.clock_offset = offset * 10
            client.run(node, step("get", "a"), revoke, cold=True)
            body = {name: value for name, value in node.attempts[-1].request.json.items() if value is not None}
            assert abs(body.pop("now", 0) / 1000 - node.wall - node.clock_offset) < 5, f"{scope} has the wrong time"
            assert body == scope

    node = Node()
    node.region = "elsewhere"
    assert client.run(node, step("incr", "a"), step("incr", "a"), cold=True).results == [1, 2]
    assert len(node.attempts) == 3


def clock_and_region_are_corrected_in_one_call(client: Client) -> None:
    node = Node()
    node.region, node.clock_offset = "elsewhere", 7200
    assert client.run(node, step("incr", "a"), step("incr", "a"), cold=True).results == [1, 2]


def id_stays_although_the_clock_is_corrected(client: Client) -> None:
    for jump in (-7200, 7200):
        node = Node([Late(100)])
        node.plan(5, lambda node=node, jump=jump: setattr(node, "clock_offset", jump))
        trial = client.run(node, step("incr", "a"))
        assert trial.last.value == 1 and len(ids(node.attempts)) == 1


def slow_download_sets_no_clock(client: Client) -> None:
    body = json.dumps([encode("1")])
    for pauses in (2, 8):
        node = Node([Raw((*(" ", 20.0) * pauses, body), headers=((TOKEN, "t1"), ("x-troupe-etag", '"e1"')))])
        trial = client.run(node, step("get", "a"), step("incr", "a"))
        assert trial.results == ["1", 1]
        [write] = node.sent("transact")
        age = node.wall - int(write.request.id.split("-")[0]) / 1000
        assert abs(age) < 5, "the client has adopted the time at which the download began"


def date_of_a_proxy_sets_no_clock(client: Client) -> None:
    wrong = Fault(404, headers=(("date", "Sat, 01 Jan 2000 00:00:00 GMT"),))
    trial = client.run(Node([wrong] * 5), step("get", "a"), step("incr", "a"))
    assert trial.last.value == 1 and len(trial.node.attempts) == 6

    unreadable = Fault(503, "ServiceUnavailable", (("date", "soon"),))
    assert client.run(Node([unreadable]), step("incr", "a"), step("incr", "a")).results == [1, 2]


def endless_corrections_end(client: Client) -> None:
    for call in (step("poll", "a", "t0", timeout=50), step("take", wait=50), step("work", 1, 1)):
        trial = client.run(Node(["expired"] * 99), call, renewable=True)
        assert trial.last.error == "denied" and len(trial.node.attempts) <= 5

        # Credentials without a function cannot be renewed.
        node = Node()
        node.token_life = 7
        assert client.run(node, call).last.error == "denied" and len(node.attempts) == 1

    for fault in ("skewed", "expired", Fault(400, "IdempotencyKeyTooNew")):
        trial = client.run(Node([fault] * 99), step("incr", "a"), renewable=True)
        assert trial.last.error in ("denied", "invalid") and len(trial.node.attempts) <= 5


def ended_credentials_are_renewed(client: Client) -> None:
    def tokens(node: Node) -> list[str]:
        return [attempt.request.headers["x-amz-security-token"] for attempt in node.attempts]

    for code in ("ExpiredToken", "RevokedToken", "AccessDenied"):
        for call in (step("get", "a"), step("insert", "a", "x"), step("incr", "b"), step("watch", 1)):
            trial = client.run(Node([Fault(403, code)], ITEMS), call, step("get", "c"), renewable=True)
            assert not trial.outcomes[0][1].error and tokens(trial.node) == ["s1", "s2", "s2"]

    trial = client.run(Node(["denied"], ITEMS), step("get", "a"), step("get", "a"), renewable=True)
    assert trial.results == ["denied", "1"] and tokens(trial.node) == ["s1", "s1"]
    assert client.run(Node(["skewed", "expired"]), step("incr", "a"), renewable=True).last.value == 1


def rightly_denied_caller_seldom_asks_for_credentials(client: Client) -> None:
    calls = [step("get", "a"), step("sleep", 1)] * 15
    trial = client.run(Node(["disabled"] * 99), *calls, renewable=True)
    assert trial.results == ["denied"] * 15 and len(trial.node.attempts) == 17
    assert trial.node.attempts[-1].request.headers["x-amz-security-token"] == "s3"

    for call in (step("watch", 1), step("poll", "a", "t0", timeout=50), step("work", 1, 1), step("acquire")):
        trial = client.run(Node(["disabled"] * 99), call, renewable=True)
        assert trial.last.error == "denied" and len(trial.node.attempts) == 2

    # Credentials without a function cannot be renewed.
    trial = client.run(Node(["disabled"]), step("get", "a"))
    assert trial.last.error == "denied" and len(trial.node.attempts) == 1


def slow_credentials_function_is_asked_once(client: Client) -> None:
    def asked(trial: Trial) -> list[int]:
        return [round(at) for at, text in trial.notes if text == "asked"]

    # The function outlasts an attempt, or even several calls, and its result is kept.
    calls = [step("incr", "a"), step("sleep", 10), step("incr", "a")]
    for seconds, results in [(1.5, [1, 2]), (4, [1, 2]), (9, ["unavailable", 1]), (17, ["unavailable", 1])]:
        backend = [(seconds, "works")] * 9
        trial = client.run(Node(), *calls, cold=True, deadline=5, renewable=True, backend=backend)
        assert trial.results == results and asked(trial) == [0]

    # A function that hangs is abandoned after the timeout of 30 s, however many calls wait for it.
    beside = [[step("sleep", start), step("incr", "b")] for start in range(1, 20)]
    backend = [(1000, "works"), *[(0.1, "works")] * 9]
    trial = client.run(Node(), step("incr", "a"), beside=beside, cold=True, renewable=True, backend=backend)
    assert trial.last.value == 1 and len(asked(trial)) == 2 and asked(trial)[1] >= 30

    # Refusals that arrive during a renewal, or after it, cause no other renewal.
    node = Node([Raw((delay, '{"code": "ExpiredToken", "message": ""}'), status=403) for delay in (1, 2, 5)], ITEMS)
    options = {"renewable": True, "pipelining": False, "backend": [(0, "works"), *[(2, "works")] * 9]}
    trial = client.run(node, beside=[[step("sleep", 1), step("get", "a")]] * 3, **options)
    assert trial.results == ["1"] * 3 and asked(trial) == [0, 2]


def error_says_that_the_credentials_function_hangs(client: Client) -> None:
    # More calls than the client admits at once. The longer deadline outlasts the function's own time limit.
    for call, deadline in product((step("set", "a", "x"), step("get", "a")), (2, 40)):
        options = {"cold": True, "deadline": deadline, "renewable": True, "backend": [(1000, "works")] * 9}
        trial = client.run(Node(), call, beside=[[call]] * 149, **options)
        assert set(trial.results) == {"unavailable"}
        messages = {end.message for [end] in trial.outcomes}
        assert all("has not returned in time" in message or "queued" in message for message in messages), messages
        assert "the credentials function has not returned in time" in trial.last.message

    trial = client.run(Node(), step("get", "a"), cold=True, renewable=True, backend=[(0.1, "fails")] * 9)
    assert "the backend is down" in trial.last.message and "in time" not in trial.last.message


def failed_renewal_after_a_denial_spares_other_calls(client: Client) -> None:
    # The first call is denied whenever it is sent, and the other calls begin during and after its renewal.
    for answer in [(0.1, "fails"), (1000, "works")]:
        node = Node(items=ITEMS).outage("disabled", 0.4, 2.9)
        reads = [step("sleep", 3), step("get", "a"), step("sleep", 20), step("get", "a")]
        options = {"renewable": True, "deadline": 1.5, "backend": [(0, "works"), *[answer] * 99]}
        trial = client.run(node, step("sleep", 0.5), step("get", "b"), beside=[reads], **options)
        assert trial.results == ["unavailable", "1", "1"] and trial.outcomes[1][1].at < 3.1

    # The key may have been replaced, so a refused call outlasts the function's failures.
    backend = [(0, "works"), (0.1, "fails"), (0.1, "fails")]
    for call in (step("incr", "a"), step("watch", 1)):
        node = Node()
        node.plan(0.5, partial(node.disabled_tokens.add, "s1"))
        trial = client.run(node, step("sleep", 1), call, renewable=True, backend=backend)
        assert not trial.last.error

    # A user who is signed out loses the old credentials.
    backend = [(0, "works"), *[(0.1, "denies")] * 9]
    trial = client.run(Node(["disabled"], ITEMS), step("incr", "b"), step("get", "a"), renewable=True, backend=backend)
    assert trial.results == ["denied", "denied"]


def concurrent_calls_outlast_a_replaced_key(client: Client) -> None:
    """One refusal arrives only after the others have had the credentials renewed."""
    late = Raw((3, '{"code": "AccessDenied", "message": ""}'), status=403)
    node = Node([late, "disabled", "disabled"], ITEMS)
    beside = [[step("sleep", 1), step("incr", key)] for key in "bc"]
    options = {"renewable": True, "replaces_key": True, "pipelining": False}
    assert client.run(node, step("sleep", 1), step("incr", "a"), beside=beside, **options).results == [2, 3, 4]
    assert {attempt.request.headers["x-amz-security-token"] for attempt in node.attempts} == {"s1", "s2"}


def write_in_doubt_is_not_retried_under_another_key(client: Client) -> None:
    """An idempotency key is scoped to one access key, so a retry with another access key could be applied again."""
    for refusal in ("expired", "disabled"):
        for call in (step("incr", "a"), step("create", "new", "x"), step("take")):
            trial = client.run(Node(["lost", refusal], ITEMS), call, step("get", "c"), renewable=True, replaces_key=True)
            assert trial.results == ["unknown", "3"] and len(trial.node.attempts) == 3

        trial = client.run(Node(["unapplied", refusal]), step("incr", "a"), renewable=True, replaces_key=True)
        assert trial.last.value == 1

    # The key that has signed a pipeline counts for its calls.
    beside = [[step("sleep", 1), step("incr", "b")]]
    trial = client.run(Node(["lost"], ITEMS), step("sleep", 1), step("incr", "a"), beside=beside, renewable=True)
    assert trial.results == [2, 3]


def wait_outlasts_many_credentials(client: Client) -> None:
    for call in (step("poll", "a", "t0", timeout=50), step("take", prefix="z", wait=50), step("take_jobs", wait=50)):
        node = Node()
        node.token_life = 7
        trial = client.run(node, call, renewable=True)
        assert not trial.last.result and 50 <= trial.last.at < 51.5, "it asks only for the rest of its time"

    node = held(40)
    node.token_life = 7
    trial = client.run(node, step("acquire", wait=50), renewable=True)
    assert trial.last.value and trial.last.at < 41 and not trial.reported


def broken_take_outlasts_many_credentials(client: Client) -> None:
    for arrival, result in [(45, ["1"]), (1000, "unknown")]:
        node = Node(["reset"])
        node.token_life = 7
        node.plan(arrival, lambda node=node: node.store.put("a", "1"))
        trial = client.run(node, step("take", wait=300), renewable=True)
        assert trial.last.result == result and len(ids(node.attempts)) == 1 and trial.last.at < 100


# --- What is sent


def partitions_are_deleted_until_a_further_pass_finds_none(client: Client) -> None:
    delete = step("delete_partitions", "u/bob/")
    others = {"u/bo": "1", "u/bob": "1", "u/bobby/a": "1"}
    # The last count has more pages than a call has passes.
    for count in (0, 1, 20, 45, 230):
        for arrivals in ([], [0.5], [0.5, 1.5]):
            node = Node(items=others | {f"u/bob/{number}": "1" for number in range(count)})
            for at in arrivals:
                node.plan(at, lambda node=node: node.store.put("u/bob/0", "late"))
            assert client.run(node, delete, delete).results == [count + len(arrivals), 0]
            assert node.store.live() == others
            assert all(len(attempt.request.json) <= 20 for attempt in node.sent("delete"))

    for fault in ("lost", "reset", "unapplied", "slow"):
        trial = client.run(Node([None, None, fault], others | {"u/bob/a": "1"}), delete)
        assert not trial.last.error and trial.node.store.live() == others

    # A writer that never stops must not keep the call running for ever.
    node = Node()
    for second in range(99):
        node.plan(second + 0.5, lambda: node.store.put("u/bob/a", "again"))
    assert client.run(node, delete).last.error == "precondition" and len(node.sent("index")) == 10

    trial = client.run(Node(items=others), step("delete_partitions", ""))
    assert trial.last.error == "invalid" and not trial.node.attempts


def every_write_sends_its_expiry(client: Client) -> None:
    expiries = [
        ({"expires_in": 1.5}, {"ttl": 1.5}),
        ({"expires_at": SOON}, {"expires": SOON}),
        ({"expires_in": "never"}, {}),
    ]
    for expiry, expected in [*expiries, ({}, {})]:
        calls = [
            step("set", "a", "x", **expiry),
            step("set_many", {"a": "x", "z": "y"}, **expiry),
            step("create", "new", "x", **expiry),
            step("replace", "b", "x", etag='"e2"', **expiry),
            step("insert", "a", "x", **expiry),
            step("insert", "a", "x", token="t1", **expiry),
            step("write", {"key": "a", "value": "x", **expiry}),
            step("incr", "c", **expiry),
            *([step("touch", "b", **expiry)] if expiry else []),
        ]
        node = client.run(Node(items=ITEMS), *calls).node
        assert [expiry_of(attempt.request.op) for attempt in node.attempts] == [expected] * len(calls)
        assert expiry_of(node.attempts[1].request.json["ops"][1]) == expected

        # In a batch it stays with its entry, whatever else that has.
        for own in ({}, {"token": "t1"}, {"condition": "absent"}):
            entries = [{"key": key, "value": "x"} for key in "abc"]
            entries[1] |= own | expiry
            [attempt] = client.run(Node(), step("write", *entries)).node.attempts
            assert [*map(expiry_of, attempt.request.json)] == [{}, expected, {}]
            sent = attempt.request.json[1]
            assert (sent.get("ct"), sent.get("if")) == (own.get("token"), own.get("condition"))


def update_and_resolve_keep_the_latest_expiry(client: Client) -> None:
    for call, values, expires, expected in [
        ("update", ["1"], [SOON], {"expires": SOON}),
        ("update", ["1"], [None], {}),
        ("update", [None, "1"], [None, SOON], {"expires": SOON}),
        ("resolve", ["1", "2", "3"], [SOON, SOON + 9, SOON + 1], {"expires": SOON + 9}),
        ("resolve", ["1", "2"], [SOON, None], {}),
        ("resolve", ["1", "2"], [None, SOON], {}),
        ("resolve", ["1", "2", "3"], [SOON, None, SOON + 9], {}),
        ("resolve", [None, "1"], [None, SOON], {"expires": SOON}),
        ("resolve", ["1", None, "2"], [SOON + 9, None, SOON], {"expires": SOON + 9}),
        ("update", ["1", None], [SOON, None], {"expires": SOON}),
    ]:
        for given, sent in [
            ({}, expected),
            ({"expires_in": 5}, {"ttl": 5}),
            ({"expires_at": SOON - 9}, {"expires": SOON - 9}),
            ({"expires_in": "never"}, {}),
        ]:
            node = Node()
            node.store.put("a", *values, expires=expires)
            assert not client.run(node, step(call, "a", **given)).last.error
            assert expiry_of(node.attempts[1].request.op) == sent


def update_and_resolve_yield_to_a_faster_writer(client: Client) -> None:
    def contended(*values: str) -> Node:
        node = Node([Late(2)])
        node.store.put("a", *values)
        node.plan(1, lambda: node.store.put("a", "theirs", expires=[SOON]))
        return node

    trial = client.run(contended("1"), step("update", "a"))
    assert trial.node.store.live() == {"a": "theirs+"} and len(trial.notes) == 2
    assert expiry_of(trial.node.attempts[-1].request.op) == {"expires": SOON}
    trial = client.run(contended("1"), step("update", "a", deletes=True))
    assert not trial.node.store.live() and len(trial.notes) == 2, "a deletion has its condition too"
    assert client.run(contended("1", "2"), step("resolve", "a")).node.store.live() == {"a": "theirs+1+2"}

    # The item is missing when it is read, or has an expiry that the faster writer ends.
    assert client.run(contended(), step("update", "a")).node.store.live() == {"a": "theirs+"}
    node = Node([Late(2)])
    node.store.put("a", "1", expires=[SOON])
    node.plan(1, lambda: node.store.put("a", "theirs"))
    assert not client.run(node, step("update", "a")).last.error and expiry_of(node.attempts[-1].request.op) == {}

    trial = client.run(Node([None, Fault(412, "PreconditionFailed")] * 99), step("update", "a"))
    assert trial.last.error == "precondition" and len(trial.notes) == 64 and 5 < trial.last.at < 64


def resolve_gives_up_after_64_rounds(client: Client) -> None:
    node = Node()
    node.store.put("a", "1", "2")
    node.store.insert = lambda _: [node.store.put("a", "1", "2").tags]
    trial = client.run(node, step("resolve", "a"))
    assert trial.last.error == "precondition" and len(node.sent("insert", "batch")) == 64 and trial.last.at > 5


def contradictory_arguments_send_nothing(client: Client) -> None:
    both = {"expires_in": 5, "expires_at": SOON}
    calls = [step(call, "a", "x", **both) for call in ("set", "create", "insert")]
    calls += [step(call, "a", **both) for call in ("incr", "touch", "update", "resolve")]
    calls += [
        step("touch", "a"),
        step("delete", "a", token="t1", etag='"e1"'),
        step("poll", "a", "", timeout=1),
        step("write", {"key": "a", "value": "x", "token": "t1", "condition": "absent"}),
        step("write", {"key": "a", "value": "delete"}),
        step("write", {"key": "a", "value": "delete", "token": "t1", "expires_in": 5}),
    ]
    trial = client.run(Node(items=ITEMS), *calls)
    assert trial.results == ["invalid"] * len(calls) and not trial.node.attempts

    trial = client.run(Node(items=ITEMS), step("write", {"key": "a", "value": "delete", "token": "t1"}))
    assert "a" not in trial.node.store.live()


def listings_keep_their_range_on_every_page(client: Client) -> None:
    items = {key: key for key in ("a", "b1", "b2", "b3", "b4", "b5", "c")}
    for call in ("items", "keys", "partitions"):
        for options, expected in [
            ({"prefix": "b"}, "b1 b2 b3 b4 b5"),
            ({"start": "b2", "end": "b5"}, "b2 b3 b4"),
            ({"prefix": "b", "reverse": True}, "b5 b4 b3 b2 b1"),
            ({"start": "b4", "end": "b1", "reverse": True}, "b4 b3 b2"),
            ({"start": "b1", "limit": 3}, "b1 b2 b3"),
            ({"limit": 4, "reverse": True}, "c b5 b4 b3"),
            ({"prefix": "b", "start": "b3"}, "b3 b4 b5"),
            ({"prefix": "b", "end": "b4", "limit": 5}, "b1 b2 b3"),
            ({"prefix": "b", "start": "b3", "reverse": True}, "b3 b2 b1"),
            ({"prefix": "b", "end": "b2", "reverse": True}, "b5 b4 b3"),
        ]:
            trial = client.run(Node(items=items), step(call, page_size=2, **options))
            assert trial.last.value == expected.split()
            assert len(trial.node.attempts) == (len(trial.last.value) + 1) // 2

    # A node may end a page early, even before its first item.
    empty = Raw('[{"partitionKey": "p", "items": [], "more": true, "nextStart": "b2"}]')
    assert client.run(Node([empty], items), step("keys", limit=3, page_size=2)).last.value == ["b2", "b3", "b4"]


def takes_and_deletions_keep_their_range(client: Client) -> None:
    for call, result, left in [
        (step("take"), ["1"], "bc"),
        (step("take", prefix="b", limit=3), ["2"], "ac"),
        (step("take", start="b", limit=3), ["2", "3"], "a"),
        (step("take", end="c", limit=3), ["1", "2"], "c"),
        (step("take", reverse=True, wait=5), ["3"], "ab"),
        (step("delete_range", prefix="b"), 1, "ac"),
        (step("delete", "a", etag='"e2"'), "precondition", "abc"),
    ]:
        trial = client.run(Node(items=ITEMS), call)
        assert (trial.last.result, "".join(trial.node.store.live())) == (result, left)

    items = {key: key for key in ("a", "b1", "b2", "b3", "c")}
    for bounds, gone in [
        ({"start": "b3"}, ["b3", "c"]),
        ({"end": "b2"}, ["a", "b1"]),
        ({"start": "b1", "end": "b3"}, ["b1", "b2"]),
        ({"prefix": "b", "start": "b2"}, ["b2", "b3"]),
        ({"prefix": "b", "end": "b3"}, ["b1", "b2"]),
    ]:
        for call, script in [
            (step("delete_range", **bounds), []),
            (step("take", limit=9, **bounds), []),
            # So does the second request of a wait.
            (step("take", limit=9, wait=5, **bounds), [Raw('{"items": []}')]),
        ]:
            store = client.run(Node(script, items), call).node.store
            assert sorted(items.keys() - store.live().keys()) == gone
    trial = client.run(Node(items=items), step("take", start="b2", end="a", reverse=True, limit=9))
    assert trial.last.value == ["b2", "b1"]

    # An empty bound could select more than was meant, also beside a sound one.
    sound = {"prefix": "b", "start": "b1", "end": "b3"}
    ranges = [others | {name: ""} for name in sound for others in ({}, sound)]
    trial = client.run(Node(), *(step(call, **bounds) for call in ("take", "delete_range") for bounds in ranges))
    assert set(trial.results) == {"invalid"} and not trial.node.attempts


def rate_limit_counts_costs_and_forgets_one_key(client: Client) -> None:
    steps = step("hit", "ann"), step("hit", "ann", cost=2), step("hit", "bob", cost=2), step("hit", "ann", cost=3)
    trial = client.run(Node(), *steps, step("forget_hits", "ann"), step("hit", "bob"), step("hit", "ann", cost=2))
    assert trial.results == [[True, 1], [False, 0], [True, 0], "invalid", None, [False, 0], [True, 0]]
    assert trial.node.attempts[2].request.op.items() >= {"sk": "bob/2/10000", "add": 2, "max": 2, "ttl": 10}.items()


# --- Waits


def long_wait_is_several_requests(client: Client) -> None:
    for call, result in [(step("take", wait=700), ["1"]), (step("poll", "a", "t0", timeout=700), "1")]:
        node = Node()
        node.plan(650, lambda node=node: node.store.put("a", "1"))
        trial = client.run(node, call)
        assert trial.last.value == result and 650 <= trial.last.at < 651

        node = Node()
        trial = client.run(node, call)
        assert not trial.last.result and 700 <= trial.last.at < 701.5
        assert all(attempt.answered_at for attempt in node.attempts), "a request has timed out while it waited"
        assert max(attempt.request.wait for attempt in node.attempts) <= (30 if call["call"] == "take" else 600)


def early_empty_answer_does_not_end_a_wait(client: Client) -> None:
    for call, early in [
        (step("take", wait=10), Raw((4, '{"items": []}'))),
        (step("take_jobs", wait=10), Raw((4, '{"items": []}'))),
        (step("poll", "a", "t0", timeout=10), Raw("", 304)),
    ]:
        trial = client.run(Node([early]), call)
        assert not trial.last.result and 10 <= trial.last.at < 11.5


def silence_ends_a_finite_wait_after_the_grace(client: Client) -> None:
    for call in ("acquire", "take_jobs"):
        for fault, errors, message in [
            ("frozen", ["unknown"], ""),
            ("reset", ["unknown"], ""),
            ("refused", ["unavailable"], "refused"),
            ("unapplied", ["unavailable"], "serviceunavailable"),
            ("foreign", ["unavailable"], "404"),
            ("portal", ["unknown"], ""),
        ]:
            trial = client.run(Node().outage(fault), step("sleep", 1), step(call, wait=3), step("sleep", 100))
            ended = trial.outcomes[0][2]
            assert ended.error in errors and message in ended.message.lower()
            assert 13.9 <= ended.at <= 14.1 and trial.node.attempts[-1].at <= 14.1

        # A request that the end cuts short says less than the refusal before it.
        trial = client.run(Node(["unavailable", "frozen"]), step(call, wait=0))
        assert trial.last.error == "unknown" and "ServiceUnavailable" in trial.last.message

    # The retry resolves the rejected attempt to acquire the lock, although the first response was lost.
    trial = client.run(held(100, ["lost"]).outage("refused", start=1), step("acquire", wait=3))
    assert trial.last.result in (None, "unavailable")


def endless_waits_outlast_many_deadlines(client: Client) -> None:
    for fault in ("refused", "frozen", "unapplied", "full"):
        for call in (step("acquire"), step("work", 1, 1), step("take_jobs", wait=400)):
            node = Node(jobs=[Job("first")]).outage(fault, end=70)
            trial = client.run(node, step("sleep", 1), call, deadline=8)
            assert trial.last.value and 70 <= trial.last.at < 130 and trial.reported
            # The pauses grow anew in each of nine deadlines. Without that growth, there would be over a thousand.
            assert len(node.attempts) < 500


def waiting_call_leaves_only_a_frozen_node(client: Client) -> None:
    for call in (step("poll", "a", "t0", timeout=100), step("take", wait=100)):
        node = Node()
        node.plan(18, lambda node=node: node.store.put("a", "1"))
        assert client.run(node, call, endpoints=2).last.at < 18.1 and len(node.attempts) == 1

        node = Node().outage("frozen", endpoint=0)
        node.plan(3, lambda node=node: node.store.put("a", "1"))
        trial = client.run(node, step("sleep", 1), call, endpoints=2)
        assert trial.last.value and trial.last.at < 14


def writes_avoid_a_node_until_its_disk_recovers(client: Client) -> None:
    for call in (step("incr", "a"), step("insert", "b", "x")):
        node = Node(items=ITEMS).outage("stuck", end=60, endpoint=0)
        node.delays = {0: 0.001, 1: 0.05}
        client.run(node, *[made for _ in range(30) for made in (step("sleep", 4), call)], endpoints=2)
        assert sum(attempt.fault == "frozen" for attempt in node.attempts) <= 1
        assert sum(attempt.fault is None for attempt in node.attempts) == 30
        assert node.attempts[-1].endpoint == 0


def slow_node_keeps_its_calls(client: Client) -> None:
    for call in (step("get", "a"), step("incr", "a"), step("insert", "a", "x", token="t1")):
        trial = client.run(Node([Late(10)], ITEMS), call, endpoints=2)
        assert not trial.last.error and len(trial.node.attempts) == 1

    # An upload on a slow link looks like a frozen node, so after a failure it gets its time.
    node = Node(["reset", Late(15)]).outage("frozen", start=0.5, endpoint=1)
    assert not client.run(node, step("set", "a", "x" * (160 << 10)), endpoints=2).last.error
    assert [attempt.endpoint for attempt in node.attempts] == [0, 1]

    # A plain write that was sent stays even with a node that freezes.
    for options in ({}, {"token": "t1"}):
        node = Node([Late(10)], ITEMS).outage("frozen", start=0.5, endpoint=0)
        assert not client.run(node, step("insert", "a", "x", **options), endpoints=2).last.error
        assert len(node.attempts) == 1


def plain_write_is_not_sent_if_no_node_answers(client: Client) -> None:
    for fault in ("frozen", "reset", "unavailable"):
        node = Node().outage(fault)
        trial = client.run(node, step("sleep", 2), step("insert", "a", "x"), endpoints=2)
        assert trial.last.error == "unavailable" and not node.attempts


def calls_return_to_the_nearest_endpoint(client: Client) -> None:
    reads = [made for _ in range(25) for made in (step("sleep", 4), step("get", "a"))]
    for delays, expected in [({0: 0.05, 1: 0.02}, 1), ({0: 0.025, 1: 0.02}, 0)]:
        node = Node(items=ITEMS)
        node.delays = delays
        client.run(node, *reads, endpoints=2)
        assert {attempt.endpoint for attempt in node.attempts[2:]} == {expected}
        assert len(node.probes) < 25, "surveys become rarer"

    node = Node(items=ITEMS).outage("refused", end=50, endpoint=0)
    client.run(node, *reads, endpoints=2)
    assert {attempt.endpoint for attempt in node.sent("get") if attempt.at < 50} == {1}
    assert {attempt.endpoint for attempt in node.sent("get") if attempt.at > 90} == {0}


# --- Watches


def stream(*pieces: str | float) -> Raw:
    return Raw(pieces, content_type=EVENTS)


def cursors(node: Node) -> list[str | None]:
    return [attempt.request.json.get("lastEventId") for attempt in node.sent("watch")]


def watch_resumes_from_the_last_complete_event(client: Client) -> None:
    first, second = STREAM["reset"], STREAM["a"]
    for length in (1, second.index("data"), len(second) - 2, len(second) - 1):
        trial = client.run(Node([stream(first, 1, second[:length])]), step("watch", 3))
        assert trial.last.value == WATCHED[:3] and cursors(trial.node) == [None, "reset"]

    # An id without an event counts, an event without an id leaves the cursor, and unknown events are skipped.
    without_id = item_event("x").replace("id: x\n", "")
    script = [stream(": comment\n\n", without_id), stream("id: b\r\n\r\n"), stream("event: new\nid: c\ndata: 1\n\n")]
    trial = client.run(Node(script), step("watch", 2, since="a", prune=True))
    assert trial.last.value == ["x", "d"] and cursors(trial.node) == ["a", "a", "b", "c"]
    assert all(attempt.request.json["prune"] for attempt in trial.node.attempts)
    assert trial.reported == ["unavailable"] * 3


def prune_deletes_only_within_its_bounds(client: Client) -> None:
    def fnv1a(key: str) -> bytes:
        digest = 0xCBF29CE484222325
        for byte in key.encode():
            digest = (digest ^ byte) * 0x100000001B3 % 2**64
        return digest.to_bytes(8)

    # In the order of their bytes. UTF-16 has the last two the other way round.
    keys = ["a", "b", "b1", "c", "c1", "é", "\uffee", "🦀"]
    for after, upto, kept, deleted in [
        (None, None, ["a", "c1", "🦀"], "b b1 c é \uffee"),
        ("b", "c", [], "b1 c"),
        ("b1", "c1", ["c"], "c1"),
        (None, "b", ["b"], "a"),
        ("\uffee", None, [], "🦀"),
        ("c1", "\uffee", ["é"], "\uffee"),
    ]:
        keep = base64.b64encode(b"".join(map(fnv1a, kept))).decode()
        node = Node([stream(event("prune", "a", pk="p", after=after, upto=upto, keep=keep))])
        assert client.run(node, step("watch", 1, *keys, since="reset", prune=True)).last.value == [f"prune {deleted}"]


def reset_for_an_unknown_reason_is_a_loss(client: Client) -> None:
    resets = [event("reset", reason, pk="p", reason=reason) for reason in ("new", "expired", "lost", "novel")]
    trial = client.run(Node([stream(*resets)]), step("watch", 4))
    assert trial.last.value == ["reset new", "reset expired", "reset lost", "reset lost"]


def watch_reconnects_after_silence_and_errors(client: Client) -> None:
    trial = client.run(Node([stream(STREAM["reset"], *[40, ":\n\n"] * 3, 1000)]), step("watch", 2))
    assert trial.last.value == WATCHED[:2] and 165 <= trial.last.at < 166

    error = stream('event: error\ndata: {"code": "ServiceUnavailable", "message": "stopping"}\n\n', 1000)
    trial = client.run(Node([error] * 12), step("watch", 1))
    assert trial.last.value == WATCHED[:1] and 1.3 < trial.last.at < 40, "the pauses grow"

    # They begin anew after each stream that has advanced.
    trial = client.run(Node([stream(item_event(f"k{index}")) for index in range(12)]), step("watch", 12))
    assert trial.last.at < 1.3

    for fault in ("refused", "frozen", "foreign"):
        node = Node([stream(STREAM["reset"], 2)]).outage(fault, end=70)
        trial = client.run(node, step("watch", 2))
        assert trial.last.value == WATCHED[:2] and trial.last.at < 120 and len(node.attempts) < 200


def broken_watch_moves_to_the_next_endpoint(client: Client) -> None:
    trial = client.run(Node(["cut"]), step("watch", 2), endpoints=2)
    assert [attempt.endpoint for attempt in trial.node.attempts] == [0, 1]


def watch_ends_at_an_event_that_it_cannot_read(client: Client) -> None:
    trial = client.run(
        Node([stream(STREAM["reset"], "event: item\nid: a\ndata: {\n\n", STREAM["b"])]), step("watch", 2)
    )
    assert trial.last.error == "unavailable" and len(trial.node.attempts) == 1


# --- Locks


def lock_sends_the_listed_operations(client: Client) -> None:
    steps = [step(call) for call in ("acquire", "renew", "renew", "release", "acquire")]
    trial = client.run(Node(), *steps, lease=7)
    assert trial.results == [1, True, True, True, 5]

    claim, *others, second = [attempt.request.op for attempt in trial.node.attempts]
    assert claim.pop("set") != second["set"] and claim == {"sk": "lock", "if": "absent", "ttl": 7}
    assert others == [
        {"sk": "lock", "if": '"e1"', "touch": True, "ttl": 7},
        {"sk": "lock", "if": '"e2"', "touch": True, "ttl": 7},
        {"sk": "lock", "if": '"e3"', "delete": True},
    ]


def waiter_polls_until_the_lock_is_free(client: Client) -> None:
    node = held(1000)
    node.plan(10, lambda: node.store.put("lock", "third", ttl=100))
    trial = client.run(node, step("acquire"))
    assert trial.last.value and 110 <= trial.last.at < 110.5 and len(node.attempts) < 16

    for wait in (0, 5, 100):
        trial = client.run(held(1000), step("acquire", wait=wait))
        assert trial.last.result is None and wait <= trial.last.at < wait + 1.5

    # A failed poll is followed by another claim, unless its cause cannot pass.
    trial = client.run(held(20).outage("refused", start=1, end=45), step("sleep", 0.9), step("acquire"))
    assert trial.last.value
    assert client.run(held(20, [None, *["reset"] * 5]), step("acquire", wait=30)).last.value
    assert client.run(held(20, [None, "denied"]), step("acquire")).last.error == "denied"


def waiters_of_one_client_take_turns(client: Client) -> None:
    for count in (5, 40):
        # The node checks its polls only at the times of its plans.
        node = Node()
        for turn in range(1, count + 1):
            node.plan(1 + 0.25 * turn, lambda: None)
        trial = client.run(node, beside=burst(step("hold", 0.2), count))
        assert not any(trial.results), "a waiter has failed"
        assert len(node.attempts) <= 6 * count, "a release wakes several waiters"
        assert max(outcomes[-1].at for outcomes in trial.outcomes) < 1.1 + 0.25 * count, "the lock was idle"

    # The second waiter takes over from a first waiter that has given up or failed.
    second = step("sleep", 1), step("acquire")
    for script, wait, result in [([], 2, None), ([Late(2), None, "denied"], 100, "denied")]:
        trial = client.run(held(5, script), *second, beside=burst(step("acquire", wait=wait), 1, at=0.5))
        assert trial.last.value and 5 <= trial.last.at < 5.5 and trial.results[1] == result

    # The second waiter keeps its own `wait`.
    first = [step("sleep", 0.5), step("acquire")]
    for wait in (0, 5, 100):
        trial = client.run(held(200), step("sleep", 1), step("acquire", wait=wait), beside=[first])
        assert trial.last.result is None and 1 + wait <= trial.last.at < 2.5 + wait

    # A first waiter that is stuck delays the second waiter by no more than the length of a poll.
    trial = client.run(held(5, [None, "frozen"]), *second, beside=[first])
    assert trial.last.value and trial.last.at < min(62, trial.outcomes[1][-1].at)


def lease_counts_from_before_its_request(client: Client) -> None:
    checks = step("sleep", 24), step("is_held"), step("sleep", 2), step("is_held")
    assert client.run(Node([Late(5)]), step("acquire"), *checks).results == [1, True, False]
    assert client.run(Node([slow(4), None, Late(5)]), step("acquire"), step("renew"), *checks).results[1:] == [
        True,
        True,
        False,
    ]

    # A claim whose answer has used up the lease gives no lock that is free.
    trial = client.run(Node([Late(8)]), step("acquire"), step("is_held"), lease=5)
    assert trial.results == [3, True] and trial.node.store.items["lock"].exists


def lease_ends_by_either_clock(client: Client) -> None:
    check = step("is_held")
    suspended = step("move_wall_clock", 29), check, step("move_wall_clock", 2), check
    set_back = step("move_wall_clock", -100), step("sleep", 29), check, step("sleep", 2), check
    for steps in (suspended, set_back):
        results = client.run(Node(), step("acquire"), *steps).results
        assert [result for result in results[1:] if result is not None] == [True, False]


def holder_leaves_the_next_one_alone(client: Client) -> None:
    for calls, results in [(["renew", "is_held", "release"], [False] * 3), (["release", "is_held"], [False] * 2)]:
        node = Node()
        node.plan(1, lambda node=node: node.store.put("lock", "other"))
        trial = client.run(node, step("acquire"), step("sleep", 2), *map(step, calls))
        assert trial.results[1:] == results and node.store.live() == {"lock": "other"}

    # A renewal that fails neither ends nor prolongs the lease.
    steps = step("acquire"), step("sleep", 20), step("renew"), step("is_held"), step("sleep", 11), step("is_held")
    assert client.run(Node([None, "denied"]), *steps).results[1:] == ["denied", True, False]
    assert client.run(Node([None, "denied"]), step("acquire"), step("release"), step("is_held")).last.value is False


def held_lock_is_renewed_after_each_third(client: Client) -> None:
    trial = client.run(Node(), step("hold", 45), step("sleep", 100))
    assert [round(attempt.at) for attempt in trial.node.attempts] == [0, 10, 20, 30, 40, 45]
    assert trial.results == [None] and not trial.node.store.live()

    # The release waits for a renewal that is in flight, because it needs the ETag that the renewal returns.
    trial = client.run(Node([None, Late(4)]), step("hold", 12))
    assert trial.results == [None] and not trial.node.store.live()

    # A silent node leaves time for another attempt.
    assert client.run(Node([None, "silent"]), step("hold", 45)).results == [None]


def work_learns_whether_its_lock_was_lost(client: Client) -> None:
    for taken_at in (5, 42):
        node = Node()
        node.plan(taken_at, lambda node=node: node.store.put("lock", "other"))
        assert client.run(node, step("hold", 45)).last.error == "lock_lost"
        assert node.store.live() == {"lock": "other"}

    for fault in ("refused", "frozen", "denied", slow(100)):
        node = Node().outage(fault)
        assert client.run(node, step("hold", 31)).last.error == "lock_lost"
        assert len(node.attempts) < 200
        # This work ends within its lease, although a renewal and the release outlast both.
        assert client.run(Node().outage(fault), step("hold", 29)).last.error is None

    assert "SlowDown" in client.run(Node().outage(slow(100)), step("hold", 31)).last.message, "the cause is missing"

    # A release that arrives after the lease, and is refused, says nothing about the time of the work.
    assert client.run(Node().outage("frozen", end=31), step("hold", 8)).last.error is None
    assert client.run(Node().outage("denied", end=25), step("hold", 45)).last.error is None


def failing_work_releases_its_lock(client: Client) -> None:
    trial = client.run(Node(), step("hold", 15, fails=True), step("sleep", 100))
    assert trial.results == ["precondition"] and trial.node.attempts[-1].at < 15.1
    assert trial.node.attempts[-1].request.op["delete"]

    # Neither a failed release nor the loss of the lock hides the error of the work.
    for seconds in (5, 45):
        assert client.run(Node().outage("denied"), step("hold", seconds, fails=True)).last.error == "precondition"


# --- Queues


def queue_sends_the_listed_operations(client: Client) -> None:
    steps = step("put", "x", delay=2), step("take_jobs", wait=5, limit=3), step("extend"), step("extend", lease=99)
    steps += step("retry", delay=4), step("take_jobs", wait=9), step("ack")
    trial = client.run(Node(), *steps, lease=7)
    put, take, *others = [attempt.request for attempt in trial.node.attempts]
    name = put.op["sk"]
    assert trial.results == [None, [f"{name}#1"], True, True, True, [f"{name}#2"], True]
    assert 6 <= trial.last.at < 6.1 and not trial.node.store.names()

    assert put.op == {"sk": name, "enqueue": encode("x"), "delay": 2}
    assert (take.json["lease"], take.json["limit"]) == (7, 3)
    assert [request.op for request in others[:3]] == [
        {"sk": "~job/2", "requeue": True, "lease": 7},
        {"sk": "~job/3", "requeue": True, "lease": 99},
        {"sk": "~job/4", "requeue": True, "delay": 4},
    ]


def iterated_job_is_renewed_after_each_third(client: Client) -> None:
    for then in ("ack", "retry", "leave"):
        trial = client.run(Node(jobs=[Job("first")]), step("work", 1, 35, then=then), step("sleep", 100))
        times = [round(attempt.at) for attempt in trial.node.attempts]
        assert times == [0, 10, 20, 30] + [35] * (then != "leave") and not trial.reported

    # `ack` and `retry` wait for a renewal that is in flight, because they need the sort key that it returns.
    for then, left in [("ack", []), ("retry", ["first"])]:
        trial = client.run(Node([None, Late(4)], jobs=[Job("first")]), step("work", 1, 12, then=then))
        assert trial.last.value == [["first#1", True]] and trial.node.store.names() == left

    # A longer lease that the worker has asked for is not cut short.
    trial = client.run(Node(jobs=[Job("first")]), step("work", 1, 45, extends=90))
    assert [round(attempt.at) for attempt in trial.node.sent("transact")] == [0, 30, 40, 45]

    # The job before is no longer renewed, and a failed renewal is followed by another within the lease.
    trial = client.run(Node(jobs=[Job("first"), Job("second")]), step("work", 2, 15, then="leave"))
    assert [round(attempt.at) for attempt in trial.node.sent("transact")] == [10, 25]
    trial = client.run(Node([None, "denied", "denied"], jobs=[Job("first")]), step("work", 1, 18))
    assert [round(attempt.at) for attempt in trial.node.sent("transact")] == [10, 13, 16, 18]
    assert trial.reported == ["denied"] * 2


def job_that_is_gone_is_reported_once(client: Client) -> None:
    def losing(at: float, script: list = ()) -> Node:
        node = Node(script, jobs=[Job("first")])
        node.plan(at, node.store.jobs["p"].clear)
        return node

    for calls in (["ack"], ["retry"], ["extend", "extend", "ack"]):
        for options in ({}, {"max_attempts": 1}):
            trial = client.run(losing(1), step("take_jobs"), step("sleep", 2), *map(step, calls), **options)
            assert trial.results[1:] == [False] * len(calls) and trial.reported == ["lease_lost"]
            assert not trial.node.store.names("dead")

    # Early in its lease, the worker's own transaction has acknowledged it. Either way the renewals end.
    for at, script, reported in [(1, [], []), (25, [], []), (1, [None, slow(12)], ["lease_lost"])]:
        trial = client.run(losing(at, script), step("work", 1, 100, then="leave"))
        assert trial.reported == reported and trial.node.attempts[-1].at < 31


def retry_waits_longer_with_each_attempt(client: Client) -> None:
    for earlier_attempts, delay in [(0, 10), (1, 20), (3, 80), (9, 3600), (5000, 3600)]:
        trial = client.run(Node(jobs=[Job("first", attempts=earlier_attempts)]), step("take_jobs"), step("retry"))
        assert trial.node.sent("transact")[-1].request.op["delay"] == delay


def spent_job_becomes_a_dead_letter(client: Client) -> None:
    def jobs() -> list[Job]:
        return [Job("spent", "poison", attempts=2), Job("last", attempts=1)]

    trial = client.run(Node(jobs=jobs()), step("take_jobs"), step("retry", delay=50), max_attempts=2)
    store = trial.node.store
    assert trial.results == [["last#2"], True] and not store.names()
    assert [(job.name, job.value, job.due < 1) for job in store.jobs["dead"].values()] == [
        ("spent", "poison", True),
        ("last", "work", True),
    ]

    trial = client.run(Node(jobs=[Job("first")]), step("take_jobs"), step("retry"), max_attempts=2)
    assert trial.node.store.names() == ["first"] and not trial.node.store.names("dead")
    trial = client.run(Node(jobs=[Job("first"), Job("second")]), step("take_jobs", limit=2), max_attempts=1)
    assert trial.last.value == ["first#1"]

    trial = client.run(Node(jobs=[Job("first"), Job("second")]), step("take_jobs", limit=2), max_attempts=2)
    assert trial.last.value == ["first#1", "second#1"]

    # Several in a row move, and so does a job that was extended, or that an iteration gives back.
    trial = client.run(
        Node(jobs=[Job("older", attempts=7), *jobs()]), step("work", 1, 15, then="retry"), max_attempts=2
    )
    assert trial.node.store.names("dead") == ["older", "spent", "last"] and not trial.node.store.names()
    trial = client.run(Node(jobs=jobs()), step("take_jobs"), step("extend"), step("ack"), max_attempts=2)
    assert trial.node.store.names("dead") == ["spent"] and not trial.node.store.names()

    # The wait goes on for its rest.
    trial = client.run(Node(jobs=[Job("spent", attempts=2, due=6)]), step("take_jobs", wait=10), max_attempts=2)
    assert trial.last.value == [] and 10 <= trial.last.at < 10.5


def failed_move_loses_no_job(client: Client) -> None:
    for fault in FAULTS:
        for before in (1, 2):
            node = Node([*[None] * before, fault], jobs=[Job("spent", attempts=2), Job("next")])
            assert client.run(node, step("take_jobs", wait=20), max_attempts=2).last.value == ["next#1"]
            assert "spent" in node.store.names() + node.store.names("dead") and len(node.store.names("dead")) <= 1

    for before in (2, 3):
        node = Node([*[None] * before, "denied"], jobs=[Job("last", attempts=1)])
        assert client.run(node, step("take_jobs"), step("retry"), max_attempts=2).last.error == "denied"
        assert node.store.names() == ["last"]

    # Neither a second failure nor a move that succeeds lets a spent job run, or hides the first failure.
    for script, dead in [([None, "denied"] * 2, []), ([None, "denied"], ["second"])]:
        for others, result in [([], "denied"), ([Job("next")], ["next#1"])]:
            node = Node(script, jobs=[Job("first", attempts=2), Job("second", attempts=2), *others])
            assert client.run(node, step("take_jobs", wait=20), max_attempts=2).last.result == result
            assert node.store.names("dead") == dead and {"first", "second"} <= {*node.store.names(), *dead}

    # Without another job, the error comes at once.
    node = Node([None, "denied"], jobs=[Job("spent", attempts=2)])
    trial = client.run(node, step("take_jobs", wait=20), max_attempts=2)
    assert trial.last.error == "denied" and trial.last.at < 1


def stopped_worker_closes_its_take(client: Client) -> None:
    stopped = step("work", 9, 1, stop_after=3)

    trial = client.run(Node(), stopped)
    waiting, closing = [attempt.request for attempt in trial.node.attempts]
    assert (closing.id, closing.wait) == (waiting.id, 0) and waiting.wait
    assert trial.last.value == [] and trial.last.at < 3.1 and not trial.reported

    # The response with the job is in flight, or it was lost and the retries fail.
    for node in (
        Node([Late(10)], jobs=[Job("first"), Job("second")]),
        Node([Late(10), "refused", "lost"], jobs=[Job("first"), Job("second")]),
        Node(["lost", slow(10)], jobs=[Job("first"), Job("second")]),
        Node(["lost", "unapplied", "refused", slow(10)], jobs=[Job("first"), Job("second")]),
        Node(["unapplied", "lost", slow(10)], jobs=[Job("first"), Job("second")]),
    ):
        assert client.run(node, stopped).last.value == [["first#1", True]]
        assert [job.attempts for job in node.store.jobs["p"].values()] == [0]

    # Its last attempt is one like the others.
    trial = client.run(Node([Late(10)], jobs=[Job("last", attempts=1)]), stopped, max_attempts=2)
    assert trial.last.value == [["last#2", True]] and not trial.node.store.names("dead")

    # That job is renewed like any other.
    trial = client.run(Node([Late(10)], jobs=[Job("first")]), step("work", 9, 25, stop_after=3))
    assert [round(attempt.at) for attempt in trial.node.sent("transact")] == [13, 23, 28]

    # There is nothing to close during a job, or if the take was refused.
    trial = client.run(Node(jobs=[Job("first"), Job("second")]), step("work", 9, 5, stop_after=3))
    assert trial.last.value == [["first#1", True]] and len(trial.node.sent("take")) == 1
    trial = client.run(Node([slow(10)], jobs=[Job("first")]), stopped)
    assert trial.last.value == [] and len(trial.node.attempts) == 1

    for fault in ("frozen", "refused"):
        trial = client.run(Node().outage(fault, start=2), stopped)
        assert trial.last.value == [] and trial.last.at < 8.1 and len(trial.reported) == 1


def stopped_worker_neither_runs_nor_doubles_a_dead_letter(client: Client) -> None:
    for script in ([Late(10)], [None, Late(4)], [None, None, Late(4)]):
        node = Node(script, jobs=[Job("spent", attempts=2), Job("next")])
        assert client.run(node, step("work", 9, 1, stop_after=3), max_attempts=2).last.value == []
        assert node.store.names("dead") == ["spent"]
        assert [(job.name, job.attempts) for job in node.store.jobs["p"].values()] == [("next", 0)]


# --- Many calls at once


def burst(call: dict, count: int, at: float = 1) -> list[list[dict]]:
    return [[step("sleep", at), call]] * count


def leases_and_waits_do_not_wait_in_queue(client: Client) -> None:
    blockers = burst(step("insert", "x", "x"), 100)
    for first, call in [
        ("acquire", step("renew")),
        ("acquire", step("release")),
        ("take_jobs", step("extend")),
        ("take_jobs", step("ack")),
        ("take_jobs", step("retry")),
        ("take_jobs", step("poll", "a", "t0", timeout=5)),
        ("take_jobs", step("take", wait=5)),
    ]:
        node = Node([None, *[Late(20)] * 100], ITEMS, [Job("first")])
        trial = client.run(node, step(first), step("sleep", 2), call, beside=blockers)
        assert trial.last.value and trial.last.at < 2.1


def call_has_a_place_in_queue_only_while_it_is_sent(client: Client) -> None:
    blockers = burst(step("insert", "x", "x"), 100)
    trial = client.run(Node([slow(20)] * 100, ITEMS), step("sleep", 2), step("get", "a"), beside=blockers)
    assert trial.last.at < 2.1

    trial = client.run(held(100), step("sleep", 2), step("get", "a"), beside=burst(step("acquire", wait=4), 100))
    assert trial.last.at < 2.1, "those that wait for a lock have kept their places"

    # A call that returns from its pause stands in line again.
    node = Node([slow(2), *[Late(10)] * 100], ITEMS)
    assert client.run(node, step("get", "a"), beside=blockers).last.at >= 11
    trial = client.run(Node(["denied"] * 100, ITEMS), step("sleep", 2), step("get", "a"), beside=blockers)
    assert trial.last.value == "1"


def line_to_a_silent_store_is_empty_after_one_deadline(client: Client) -> None:
    slow_failure = Raw((0.9, '{"code": "ServiceUnavailable", "message": ""}'), status=503)
    # The deadline of the last call grows by a second for its size.
    calls = [(step("get", "a"), 4), (step("incr", "a"), 4), (step("set", "a", "x" * 9000), 5)]
    for fault, (call, deadline) in [("frozen", calls[0]), ("frozen", calls[2]), (slow_failure, calls[1])]:
        trial = client.run(Node().outage(fault), beside=burst(call, 700), deadline=4)
        assert set(trial.results) <= {"unavailable", "unknown"}
        # The uploads ahead of a call are taken for progress, for as long as one of them may last.
        allowed = deadline + (deadline - 4) + OVERRUN
        assert max(outcomes[-1].at for outcomes in trial.outcomes) - 1 <= allowed

    # A write that has never left the line is known not to be applied.
    blockers = burst(step("insert", "x", "x"), 300)
    trial = client.run(Node().outage("frozen"), step("sleep", 1.001), step("incr", "a"), beside=blockers, deadline=4)
    assert trial.last.error == ("unknown" if trial.node.sent("transact", "pipeline") else "unavailable")


def idempotency_key_does_not_expire_in_queue(client: Client) -> None:
    """Rust's wall clock is real, so the nodes' clocks jump instead, and the answers to the calls ahead reveal that."""
    node = Node(items=ITEMS)
    node.plan(0.5, lambda: node.delays.update({0: 3}))
    node.plan(3, lambda: setattr(node, "clock_offset", 700))
    trial = client.run(node, step("sleep", 2), step("incr", "a"), beside=burst(step("items"), 100))
    assert trial.last.value == 2 and len(node.sent("transact")) == 1, "the first copy has a fresh id"


def long_line_to_a_healthy_store_fails_no_call(client: Client) -> None:
    # The first call loses its answer, and then stands in line again.
    blockers = burst(step("insert", "x", "x"), 400)
    beside = [*blockers, [step("sleep", 2), step("get", "a")]]
    node = Node([Raw((0.5,), length=9), *[Late(3)] * 400], ITEMS)
    trial = client.run(node, step("sleep", 0.9), step("get", "b"), beside=beside, deadline=4)
    assert not any(outcomes[-1].error for outcomes in trial.outcomes) and trial.outcomes[-1][-1].at > 12

    # No call ends for longer than the deadline, but answers are arriving, or bodies are on their way.
    trickle = Raw(('[{"items": [],', *[1, " "] * 8, '"more": false, "nextStart": null}]'))
    upload = step("insert", "x", "x" * (16 << 10))
    for answer, call, last in [(trickle, step("items"), step("get", "a")), (Late(4.5), upload, upload)]:
        node = Node([answer] * 100, ITEMS)
        trial = client.run(node, step("sleep", 1.1), last, beside=burst(call, 100), deadline=4)
        assert not any(outcomes[-1].error for outcomes in trial.outcomes) and trial.last.at > 5.4


def concurrent_uploads_share_a_slow_link(client: Client) -> None:
    for uplink, call, count in [
        (10_000, step("set", "a", "x" * 9_000), 30),
        (32_000, step("insert", "a", "x" * 60_000), 30),
        (125_000, step("set", "a", "x" * 30_000), 110),
    ]:
        node = Node(items=ITEMS, jobs=[Job("first")])
        node.uplink = uplink
        small_calls = [step("take_jobs"), step("sleep", 10), step("extend"), step("get", "b")]
        trial = client.run(node, *small_calls, beside=burst(call, count))
        assert not any(outcome.error for outcomes in trial.outcomes for outcome in outcomes)
        assert len(node.attempts) == count + 3, "no upload is sent twice"
        assert trial.last.at < 15, "small calls do not wait for the uploads"

        link_time = sum(len(attempt.request.body) for attempt in node.attempts) / uplink
        assert max(outcomes[-1].at for outcomes in trial.outcomes) < 1.3 * link_time + 1


def upload_window_follows_the_link(client: Client) -> None:
    upload = step("set", "a", "x" * 30_000)

    # The window doubles with each round trip, and keeps its size for the next burst.
    node = Node()
    node.delays[0] = 0.1
    client.run(node, beside=[*burst(upload, 40), *burst(upload, 40, at=5)])
    assert node.attempts[39].at < 1.35 and node.attempts[-1].at < 5.15

    # If the link then becomes slow, each upload fails at most once.
    node = Node()
    node.delays[0] = 0.1
    node.plan(4, lambda: setattr(node, "uplink", 20_000))
    trial = client.run(node, beside=[*burst(upload, 40), *burst(upload, 40, at=5)])
    assert not any(outcomes[-1].error for outcomes in trial.outcomes) and len(node.attempts) <= 120

    # Uploads that are made one at a time do not show that the link can carry many.
    node = Node()
    node.uplink = 20_000
    trial = client.run(node, *[upload] * 20, beside=burst(upload, 20, at=60))
    assert not any(outcomes[-1].error for outcomes in trial.outcomes) and len(node.attempts) == 40


def uploads_to_a_silent_store_end_after_one_deadline(client: Client) -> None:
    trial = client.run(Node().outage("frozen"), beside=burst(step("insert", "a", "x" * (16 << 10)), 40), deadline=4)
    # The deadline grows by 2 s for the size, and the uploads in flight count as progress for another 2 s.
    assert max(outcomes[-1].at for outcomes in trial.outcomes) - 1 <= 8 + OVERRUN
    assert trial.results.count("unknown") == len(trial.node.attempts) < 40
    assert set(trial.results) == {"unavailable", "unknown"}


def upload_to_a_frozen_node_does_not_block_the_window(client: Client) -> None:
    large = step("insert", "a", "x" * (128 << 10))

    # Either a read makes the client fail over, or the client makes no calls but uploads.
    for upload, reads in product([step("set", "b", "x" * 30_000), large], [burst(step("get", "a"), 1, at=0.7), []]):
        node = Node(items=ITEMS).outage("frozen", start=0.5, endpoint=0)
        trial = client.run(node, step("sleep", 0.6), large, beside=[*reads, *burst(upload, 10, at=4)], endpoints=3)
        assert all(not outcomes[-1].error and outcomes[-1].at < 7 for outcomes in trial.outcomes[1:])
        assert trial.last.error == "unknown" and trial.last.at > 40, "the plain write still waits for its answer"

    # An upload to a node that is merely slow keeps its place.
    node = Node([Late(10)])
    trial = client.run(node, large, beside=burst(large, 1), endpoints=3)
    assert not any(outcomes[-1].error for outcomes in trial.outcomes) and node.attempts[1].at >= 10

    node = Node()
    node.uplink = 32_000
    trial = client.run(node, beside=burst(large, 12), endpoints=3)
    assert not any(outcomes[-1].error for outcomes in trial.outcomes)
    assert all(earlier.answered_at <= later.at for earlier, later in pairwise(node.attempts))


def uploads_wait_for_credentials_together(client: Client) -> None:
    def run(node: Node, call: dict, backend: list, cold: bool) -> Trial:
        return client.run(node, beside=burst(call, 20), cold=cold, deadline=6, renewable=True, backend=backend)

    def failures(trial: Trial) -> list[float]:
        """Checks that each upload has failed for lack of credentials, and returns the seconds that each took."""
        ends = [outcomes[-1] for outcomes in trial.outcomes[1:]]
        assert all(end.error == "unavailable" and "credentials" in end.message.lower() for end in ends), ends
        return sorted(end.at - 1 for end in ends)

    for call in (step("insert", "a", "x" * (128 << 10)), step("set", "a", "x" * 100_000)):
        # The time that an upload gets for its size is not spent on a function that hangs or fails slowly.
        for answer, calls_max in [((1000, "works"), 1), ((2.5, "fails"), 3)]:
            trial = run(Node(), call, [answer] * 99, cold=True)
            assert failures(trial)[-1] <= 6 + OVERRUN and not trial.node.attempts
            assert sum(text == "asked" for _, text in trial.notes) <= calls_max

        # The credentials expire while uploads are in line. Only the uploads that were sent get time for their size.
        node = Node().outage("expired", start=0.5)
        trial = run(node, call, [(0, "works"), *[(1000, "works")] * 9], cold=False)
        seconds = failures(trial)
        assert len(node.attempts) <= 4 and seconds[-5] <= 6 + OVERRUN
        assert seconds[-1] <= 6 + len(node.attempts[0].request.body) / (8 << 10) + OVERRUN

        # Neither a slow function nor many renewals fail an upload on a slow link.
        for uplink, token_life in [(20_000, math.inf), (50_000, 20)]:
            node = Node()
            node.uplink, node.token_life = uplink, token_life
            trial = run(node, call, [(5, "works"), *[(0.5, "works")] * 99], cold=True)
            assert not any(outcomes[-1].error for outcomes in trial.outcomes[1:])


def pipelines_have_a_bounded_size(client: Client) -> None:
    def sizes(beside: list[list[dict]], **options: object) -> list[int]:
        trial = client.run(Node(items=ITEMS), beside=beside, **options)
        assert not any(outcomes[-1].error for outcomes in trial.outcomes)
        pipelines = [attempt.request for attempt in trial.node.sent("pipeline")]
        assert all(len(request.body) < 64 << 10 for request in pipelines)
        return [len(request.json["entries"]) for request in pipelines]

    assert sizes(burst(step("get", "a"), 70)) == [64, 6]
    assert sum(sizes(burst(step("set", "a", "x" * 5000), 14))) == 14
    assert sizes(burst(step("set", "a", "x" * 7000), 2)) == []
    assert sizes(burst(step("get", "a"), 2), pipelining=False) == []
    for alone in (step("take"), step("acquire", wait=0), step("insert", "a", "x"), step("poll", "a", "t0", timeout=1)):
        assert sizes(burst(alone, 2)) == []


def calls_on_leases_have_their_own_pipelines(client: Client) -> None:
    # Three workers renew their jobs after 10 s, and acknowledge them after 12 s. Two readers call at the same moments.
    reader = [step("sleep", 1), step("sleep", 10), step("get", "a"), step("sleep", 2), step("get", "a")]
    node = Node(items=ITEMS, jobs=map(Job, "xyz"))
    client.run(node, beside=[reader, *burst(step("work", 1, 12), 3), reader])

    pipelines = [attempt.request.json["entries"] for attempt in node.sent("pipeline")]
    are_writes = sorted(["transact" in entry for entry in entries] for entries in pipelines)
    assert are_writes == [[False] * 2] * 2 + [[True] * 3] * 2
    assert not node.store.jobs["p"]


def refused_pipeline_costs_no_attempt(client: Client) -> None:
    def rounds(*times: float) -> list[dict]:
        return [made for time in times for made in (step("sleep", time), step("get", "a"))]

    for status in (400, 403, 404, 405, 413):
        node = Node([Fault(status), *["unapplied"] * 4], ITEMS)
        trial = client.run(node, *rounds(1), beside=[rounds(1)], renewable=True)
        assert trial.results == ["1", "1"]

        node = Node([Fault(status, "InvalidRequest")], ITEMS)
        trial = client.run(node, *rounds(1, 9, 2), beside=[rounds(1, 9, 2)], renewable=True)
        assert trial.results == ["1"] * 6 and [round(attempt.at) for attempt in node.sent("pipeline")] == [1, 12]

    # These refusals are those of the calls, so pipelines go on.
    for fault in ("expired", "skewed", "unapplied"):
        node = Node([fault], ITEMS)
        client.run(node, *rounds(1), beside=[rounds(1), *burst(step("get", "a"), 2, at=4)], renewable=True)
        assert round(node.sent("pipeline")[-1].at) == 4


def each_call_of_a_failed_pipeline_has_its_own_doubt(client: Client) -> None:
    calls = [(step("get", "a"), "denied"), (step("incr", "b"), "unknown"), (step("get_many", ["c"]), "denied")]
    for fault in ("lost", "gateway", "unavailable", "portal"):
        for ordered in permutations(calls):
            beside = [[step("sleep", 1), call] for call, _ in ordered]
            trial = client.run(Node([fault, *["denied"] * 9], ITEMS), beside=beside)
            assert (
                trial.results == [error for _, error in ordered] and trial.node.attempts[0].request.kind == "pipeline"
            )

    # One call's refusal is not that of its neighbours.
    calls = [(step("incr", "a"), 2), (step("delete", "b", etag='"e1"'), "precondition"), (step("get", "c"), "3")]
    for ordered in permutations(calls):
        trial = client.run(Node(items=ITEMS), beside=[[step("sleep", 1), call] for call, _ in ordered])
        assert trial.results == [result for _, result in ordered] and len(trial.node.attempts) == 1


def refusal_of_a_pipeline_may_break_off(client: Client) -> None:
    beside = [[step("sleep", 1), call] for call in (step("get", "a"), step("incr", "b"))]
    for status in (400, 403, 429, 503):
        node = Node([Raw('{"code":"Acc', status, length=99)], ITEMS)
        assert client.run(node, beside=beside).results == ["1", 3]
        [pipeline], [repetition] = node.sent("pipeline"), node.sent("transact")
        assert repetition.request.id in pipeline.request.body

    # The entries may have been applied before a 503, so a later rejection leaves the write's outcome unknown.
    node = Node([Raw('{"code":"Ser', 503, length=99), *["denied"] * 9], ITEMS)
    assert client.run(node, beside=beside).results == ["denied", "unknown"]


def each_line_of_a_pipeline_is_the_answer_of_its_call(client: Client) -> None:
    def answer(*lines: dict) -> Raw:
        texts = (json.dumps({"index": index, **line}, separators=(",", ":")) for index, line in enumerate(lines))
        return Raw("".join(f"{text}\n" for text in texts), content_type="application/x-ndjson")

    def refusal(status: int, code: str, headers: dict | None = None) -> dict:
        return {"status": status, "headers": headers or {}, "body": {"code": code, "message": code}}

    denied, alone = refusal(403, "AccessDenied"), {"alone": True}
    lines = [refusal(429, "SlowDown", {"retry-after": "3600"}), denied, refusal(503, "ServiceUnavailable"), alone]
    trial = client.run(Node([answer(*lines)]), beside=burst(step("incr", "n"), 4))
    assert sorted(map(str, trial.results)) == ["1", "2", "denied", "slow_down"]

    # A call that is told to ask alone has all five attempts left.
    trial = client.run(Node([answer(denied, alone), *["unapplied"] * 4], ITEMS), beside=burst(step("get", "a"), 2))
    assert sorted(trial.results) == ["1", "denied"] and len(trial.node.sent("get")) == 5


def pipeline_leaves_a_frozen_node(client: Client) -> None:
    node = Node(items=ITEMS).outage("frozen", start=0.2, endpoint=0)
    trial = client.run(
        node, step("sleep", 0.5), step("incr", "a"), beside=burst(step("incr", "b"), 1, 0.5), endpoints=2
    )
    assert trial.results == [2, 3] and trial.last.at < 4 and node.sent("pipeline")[0].endpoint == 0
