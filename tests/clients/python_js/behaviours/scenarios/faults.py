"""Scenarios with faults between a client and the nodes. proxy.py describes the fault scripts."""

from remote import Lock, Queue, write
from stage import (
    CLIENT,
    KEY,
    PATIENT,
    SURVIVORS,
    Proxy,
    answered,
    equal,
    fails,
    increment,
    outcome,
    race,
    slow,
    texts,
    until,
    until_item,
    until_ready,
    vectors,
)

# A browser sends a request again if a reused connection closes without an answer, and does not tell the page.
HIDDEN_FAULTS = ("lose", "reset") if CLIENT == "Chromium" else ()
LOSSES = [fault for fault in ("lose", "bad-gateway") if fault not in HIDDEN_FAULTS]


def is_preferred(proxy: Proxy, items) -> bool:
    """A presigned URL names the endpoint in use."""
    return items.presign("a").startswith(f"{proxy.url}/")


def errors_have_classes(stage, key, items) -> None:
    for error in (
        fails("InvalidRequest", items.get, "k" * 1025),
        fails("InvalidRequest", items.insert, "k" * 1025, ""),
    ):
        equal((error.status, error.code), (400, "KeyTooLong"))

    stranger = stage.open(SURVIVORS, KEY | {"secret_access_key": "wrong"})
    fails("Denied", stranger[key].get, "a")
    fails("Denied", stranger[key].create, "a", "1")
    fails("Denied", stranger.watch([key]).next)

    nowhere = stage.behind(*["dead"] * 5)
    fails("Unavailable", nowhere.insert, "a", "1")
    fails("Unavailable", nowhere.watch().next)
    # A browser does not reveal whether it has sent a request that failed.
    if CLIENT != "Chromium":
        fails("Unavailable", nowhere.create, "a", "1")


def request_can_be_followed(stage, key) -> None:
    proxy = Proxy("trace+")
    traced = stage.behind(proxy, traceparent=f"00-{key}-b7ad6b7169203331-01")
    traced.create("a", "1")
    refusal = fails("PreconditionFailed", traced.create, "a", "2")
    assert f"[request {refusal.request_id}]" in refusal.message, vars(refusal)
    # The proxy would refuse a pipeline without the header, and the client would then repeat its calls alone.
    equal(proxy.writes(), 2)


def dead_endpoint_is_skipped(stage, key) -> None:
    def new_client():
        return stage.open([Proxy("dead").url, SURVIVORS[1]])[key]

    new_client().create("a", "1")
    equal(new_client().get("a").text(), "1")
    equal(new_client().pop("a").text(), "1")


def unapplied_write_is_retried(stage, items) -> None:
    proxy = Proxy("refuse,refuse")
    stage.behind(proxy).create("a", "1")
    equal((proxy.writes(), items.get("a").text()), (3, "1"))


def lost_answer_is_retried_only_if_safe(stage, items) -> None:
    for loss in LOSSES:
        proxy = Proxy(f"{loss},pass,{loss}+")
        lossy = stage.behind(proxy)
        lossy.delete("a", token=items.set("a", "1").token)
        equal(items.get("a").exists, False)
        fails("OutcomeUnknown", lossy.insert, "b", "2")
        equal(proxy.writes(), 3)

    # The attempts after the first are certainly not applied, but the first is.
    fails("OutcomeUnknown", stage.behind(f"{LOSSES[0]},refuse+").delete, "c", token=items.get("c").token)


def lost_answer_revives_no_deleted_value(stage, key, items) -> None:
    for call in ("insert", "write", "resolve"):
        proxy = Proxy("hold-fail")
        kv = stage.open([proxy.url], **PATIENT)
        items.insert(call, "1")
        items.insert(call, "2")
        token = items.get(call).token
        if call == "insert":
            writing = kv[key].insert.start(call, "mail", token=token)
        elif call == "write":
            writing = kv.write.start([write(key, call, "mail", token=token)])
        else:
            writing = kv[key].resolve.start(call, lambda _: "mail")

        until(lambda: items.get(call).values == [b"mail"])  # noqa: B023
        items.delete(call)
        proxy.set_script("pass")
        equal((outcome(writing), items.get(call).exists), ("OutcomeUnknown", False))


@slow
def cancelled_take_loses_no_item(stage, items) -> None:
    def cancel_after_taking(cutoff: float) -> bool:
        """Returns false if the machine was too busy to take the items before the cutoff."""
        proxy = Proxy("hold")
        taking = stage.behind(proxy, **PATIENT).take.start(end="c", limit=9, wait=60, cutoff=cutoff)
        until(lambda: taking.done() or not items.keys(end="c"))
        was_taken = not items.keys(end="c")
        equal(outcome(taking), "Cancelled")
        until(lambda: len(items.keys()) == 3)
        proxy.set_script("pass")
        return was_taken

    items.set_many({"a": "1", "c": "4"}, expires_in=3600)
    items.insert("b", "2")
    items.insert("b", "3")
    before = [(sorted(item.values), item.expires, item.has_tombstone) for item in items.items()]
    assert any(cancel_after_taking(cutoff) for cutoff in (0.5, 4, 30))
    until(lambda: [(sorted(item.values), item.expires, item.has_tombstone) for item in items.items()] == before)


def lost_answer_is_applied_once(stage, key, items) -> None:
    for loss in ("lose", "bad-gateway"):
        kv = stage.open([Proxy(",".join([loss, "pass"] * 20)).url])
        lossy = kv[key]
        equal(lossy.incr("n"), 1)
        lossy.create("a", "first")
        fails("PreconditionFailed", lossy.create, "a", "second")
        kv.write([write(key, "b", "2", condition="absent")])
        equal((lossy.pop("n").text(), texts(lossy.take())), ("1", ["first"]))

        queue = Queue(lossy)
        queue.put("job")
        equal([(job.attempts, job.ack()) for job in queue.take(wait=60, limit=9)], [(1, True)])
        assert Lock(lossy, "lock").acquire().release()
        equal([item.sort_key for item in items.take(limit=9)], ["b"])

    # More failures than a call without an id would bear, and then another node.
    equal(stage.open([*(Proxy("lose").url for _ in range(6)), SURVIVORS[1]])[key].incr("n"), 1)


def refusal_after_a_lost_answer_is_unknown(stage, items) -> None:
    lossy = stage.behind(f"{LOSSES[0]},deny+")
    fails("OutcomeUnknown", lossy.incr, "n")
    fails("Denied", lossy.incr, "n")
    equal(items.get("n").json(), 1)


def update_stops_at_an_unknown_outcome(stage, items) -> None:
    def change(values):
        seen.append(values)
        return increment(values)

    seen, missing = [], items.get("n")
    fails("OutcomeUnknown", stage.behind("lose+", deadline=1.5).update, "n", change)
    equal((seen, items.poll("n", missing.token).json()), ([[]], 1))


def garbled_answer_is_applied_once(stage) -> None:
    proxy = Proxy("garble")
    equal((stage.behind(proxy).incr("n"), proxy.writes()), (1, 2))


def slow_down_is_awaited_at_the_same_node(stage) -> None:
    proxy = Proxy("slow,pass,slow,pass,stop")
    # The other endpoint never answers, so it cannot win a probe against a slow first one.
    slowed = stage.behind(proxy, "silent")
    slowed.insert("a", "1")
    equal((slowed.incr("a"), proxy.writes()), (2, 4))
    fails("SlowDown", slowed.incr, "a")
    assert is_preferred(proxy, slowed)


def slow_down_beyond_the_deadline_is_an_error(stage) -> None:
    proxy = Proxy("bad-gateway,stop+")
    slowed = stage.behind(proxy)
    fails("OutcomeUnknown", slowed.incr, "n")
    equal(fails("SlowDown", slowed.incr, "n").retry_after, 3600)
    equal(fails("SlowDown", slowed.insert, "a", "1").retry_after, 3600)
    equal(proxy.writes(), 4)


def write_retried_by_a_proxy_is_applied_once(stage) -> None:
    proxy = Proxy("repeat+")
    items = stage.behind(proxy)
    items.create("n", 0)
    equal((items.incr("n"), int(items.update("n", increment)), items.pop("n").json()), (1, 2, 2))
    items.create("lock", "mine")
    equal((items.delete("lock"), proxy.writes()), (True, 6))


def etag_survives_a_compressing_proxy(stage) -> None:
    items = stage.behind("all:compress+")
    written = items.set("n", 0)
    equal(items.get("n").etag, written.etag)
    items.replace("n", 1, etag=written.etag)
    equal(int(items.update("n", increment)), 2)


@slow
def faults_have_the_listed_outcomes(stage, items) -> None:
    def check(case):
        fault, call = case
        faulty, name = stage.behind(*fault["endpoints"], **PATIENT), f"{call} {fault['endpoints']}"
        arguments = {"get": ["present"], "incr": [name], "insert": [name, 1]}[call]
        result = outcome(getattr(faulty, call).start(*arguments))
        if fault[call] == "unknown":
            return equal((name, result), (name, "OutcomeUnknown"))
        assert not isinstance(result, str), (name, result)
        equal((name, (result if call == "get" else items.get(name)).json()), (name, 1))

    def applies(fault, call):
        return call in fault and not (call == "insert" and fault["endpoints"][0] in HIDDEN_FAULTS)

    items.set("present", 1)
    faults = vectors("vectors/faults.json")
    race(check, [(fault, call) for fault in faults for call in ("get", "incr", "insert") if applies(fault, call)])


@slow
def foreign_answer_is_an_outage(stage, key, items) -> None:
    fails("Unavailable", stage.behind("all:missing+").set, "a", "1")

    proxy = Proxy("pass")
    watch = stage.closing(stage.open([proxy.url]).watch([key]))
    until_ready(watch)
    proxy.set_script("all:portal,redirect,missing,blocked")
    proxy.cut_watches()
    items.set("after", "1")
    until_item(watch, "after", "1")


@slow
def slow_transfer_does_not_time_out(stage, items) -> None:
    # The job takes longer than the 10 s that may follow a `wait`.
    value, job = bytes(200_000), "x" * 270_000
    items.set("down", value)
    Queue(items).put(job)

    # The take has its own client. With a deadline of 5 s, its first attempt would end after 1.25 s of silence, which a
    # busy machine can exceed. `timeout_counts_silence` checks in virtual time that a take can outlast its deadline.
    proxy = Proxy("all:thin+")
    hasty, patient = stage.behind(proxy, timeout=5, deadline=5), stage.behind(proxy, **PATIENT)
    taking, writing = Queue(patient).take.start(), hasty.set.start("up", value)
    read = answered(hasty.get, "down")
    writing.result()
    equal(texts(taking.result()), [job])
    equal(proxy.writes(), 2)
    equal((read.value(), items.get("up").value()), (value, value))


@slow
def nearest_endpoint_is_preferred(stage) -> None:
    far, near = Proxy("all:far+"), Proxy("pass")
    items = stage.behind(far, near)
    for script, preferred in (("pass", near), ("all:refuse+", far), ("pass", near)):
        near.set_script(script)
        until(lambda: items.get("a") and is_preferred(preferred, items))
