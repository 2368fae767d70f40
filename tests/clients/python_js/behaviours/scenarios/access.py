"""Scenarios for addresses, credentials, and the clocks that signatures depend on."""

import itertools
import sys
import time
from urllib.error import HTTPError

from remote import Method, Queue
from stage import (
    BUCKET,
    CLIENT,
    ENDPOINTS,
    KEY,
    RACERS,
    SURVIVORS,
    Proxy,
    changes_until,
    control,
    equal,
    fails,
    outcome,
    plaintext_http,
    race,
    slow,
    until_ready,
)


def status_of(method: str, url: str, body: bytes | None = None) -> int:
    try:
        plaintext_http(method, url, body)
    except HTTPError as refusal:
        return refusal.code
    return 200


def presigned_urls_need_no_credentials(stage, key) -> None:
    items = stage.open(SURVIVORS)[f"{key}/é +"]
    plaintext_http("PUT", items.presign("a&b /+", method="PUT"), b"upload")
    equal(plaintext_http("GET", items.presign("a&b /+", expires_in=600)), "upload")
    equal(status_of("PUT", items.presign("a&b /+"), b"forged"), 403)
    fails("InvalidRequest", items.presign, "a", expires_in=604_801)


def delegated_credentials_are_confined(stage, kv, key) -> None:
    notes = f"{key}/ann/notes"
    writer = stage.delegated(f"{key}/ann/", write=True)
    writer[notes].create("a", "1")
    fails("Denied", writer[f"{key}/bob/notes"].get, "a")
    fails("InvalidRequest", writer.delegate, expires_in=600, partition=key)
    plaintext_http("PUT", writer[notes].presign("b", method="PUT"), b"2")
    equal(plaintext_http("GET", writer[notes].presign("b")), "2")

    reader = stage.open(credentials=lambda _: kv.delegate(expires_in=600, prefix=f"{key}/"))
    equal(reader[notes].get("a").text(), "1")
    fails("Denied", reader[notes].set, "a", "2")

    # A prefix without a separator would cover its neighbours.
    for slip in (f"{key}/ann", f"{key}/1", f"{key}/é", f"{key}/🙂"):
        fails("InvalidRequest", kv.delegate, expires_in=600, prefix=slip)
        fails("InvalidRequest", kv.delete_partitions, slip)
        fails("InvalidRequest", kv.revoke, slip)
    for separator in ":-_#\n":
        kv.delegate(expires_in=600, prefix=key + separator)

    one = stage.open(credentials=kv.delegate(expires_in=600, partition=f"{key}/ann/", write=True))
    one[f"{key}/ann/"].create("a", "1")
    fails("Denied", one[notes].get, "a")

    # Credentials for a part of a prefix delete none of it.
    fails("Denied", writer.delete_partitions, f"{key}/")
    fails("Denied", one.delete_partitions, f"{key}/ann/")
    equal(writer.delete_partitions(f"{key}/ann/"), 3)


def key_that_cannot_read_sets_deletes_and_enqueues(stage, key, items) -> None:
    blind = stage.delegated(key, read=False, write=True)[key]
    blind.set_many({"a": "v", "b": "v"})
    version, existed = blind.set("a", "1"), blind.delete("a")
    if CLIENT in ("blocking", "asyncio"):
        equal((version.etag, existed), ("", None))
    fails("Denied", blind.pop, "b")
    equal(items.keys(), ["b"])
    Queue(blind).put("job")


def delegated_limits_apply(stage, key) -> None:
    def limited(**limit):
        prefix = f"{key}/{limit}"
        return stage.delegated(prefix, write=True, **limit)[prefix]

    def fill(items):
        for number in range(200):
            items.set(str(number), "v" * 10_000)
            time.sleep(0.25)

    slowed = limited(requests_per_second=2)
    equal(sorted(race(lambda _: slowed.incr("n"))), [*range(1, RACERS + 1)])
    refusal = fails("SlowDown", fill, limited(bytes_per_second=10))
    assert refusal.code == "SlowDown" and refusal.retry_after > 1, vars(refusal)
    equal(fails("Denied", fill, limited(stored_bytes=1000)).code, "QuotaExceeded")


def revoked_credentials_are_denied(stage, key) -> None:
    def issue(_=None):
        return kv.delegate(expires_in=600, partition=key)

    # In a browser, a dead endpoint would make the outcome of a refused revocation unknown.
    kv = stage.open(SURVIVORS)
    user, renewing = stage.open(SURVIVORS, issue()), stage.open(SURVIVORS, issue)
    neighbour = stage.open(SURVIVORS, kv.delegate(expires_in=600, partition=f"{key}0"))[f"{key}0"]
    below = stage.open(SURVIVORS, kv.delegate(expires_in=600, prefix=f"{key}/ann/"))[f"{key}/ann/notes"]
    fails("Denied", renewing.revoke, partition=key)
    fails("InvalidRequest", kv.revoke, "")
    fails("InvalidRequest", kv.revoke, partition="")

    watch = user.watch([key])
    until_ready(watch)
    kv.revoke(partition=key)
    equal(fails("Denied", list, watch).code, "RevokedToken")
    renewing[key].get("a")
    stage.open(SURVIVORS, issue())[key].get("a")
    neighbour.get("a")

    watch = below.watch()
    until_ready(watch)
    kv.revoke(f"{key}/")
    equal(fails("Denied", list, watch).code, "RevokedToken")


def subject_is_revoked_alone(stage, key) -> None:
    def member(subject, prefix=key):
        return stage.open(SURVIVORS, kv.delegate(expires_in=600, partition=prefix, subject=subject))[prefix]

    kv, bob = stage.open(SURVIVORS), f'{key} "bö"'
    ann, elsewhere = member(f"{key} ann"), member(bob, f"{key}/other")
    watch = member(bob).watch()
    until_ready(watch)

    kv.revoke(subject=bob)
    for ended in (watch, elsewhere.watch()):
        equal(fails("Denied", list, ended).code, "RevokedToken")
    ann.get("a")
    member("é" * 128).get("a")
    for slip in ("", "bob\n", "é" * 129):
        fails("InvalidRequest", member, slip)
        fails("InvalidRequest", kv.revoke, subject=slip)


def ended_credentials_are_renewed_by_their_function(stage, kv, key) -> None:
    def issue(_):
        assert next(calls) != 1, "the backend is busy"
        return kv.delegate(expires_in=600, partition=key)

    calls = itertools.count()
    watch = stage.closing(stage.open(credentials=issue).watch([key]))
    until_ready(watch)
    kv.revoke(partition=key)
    changes_until(watch, "ready")
    assert next(calls) >= 3


def wrong_clock_is_corrected(stage, key) -> None:
    set_clock_error = Method(None, "set_clock_error")
    stage.callback(set_clock_error, 0)
    for seconds in (-7200, -1200, 7200):
        set_clock_error(seconds)
        kv, name = stage.open(SURVIVORS[:1]), str(seconds)
        kv[key].create(name, "1")
        equal(plaintext_http("GET", kv[key].presign(name, expires_in=600)), "1")
        assert stage.open(credentials=kv.delegate(expires_in=600, partition=key))[key].get(name).exists

    # A node accepts a signature that is ten minutes ahead, but rejects an idempotency key that is.
    set_clock_error(600)
    equal(stage.open(SURVIVORS[:1])[key].incr("n"), 1)


def misled_clock_is_corrected(stage, key) -> None:
    def derived_are_valid():
        reader = stage.open(credentials=kv.delegate(expires_in=1800, partition=key))
        url = kv[key].presign("a", expires_in=1800)
        return status_of("GET", url) != 403, outcome(reader[key].get.start("a")) != "Denied"

    proxy = Proxy("skew,skew")
    kv = stage.open([proxy.url])
    equal(fails("Denied", kv[key].create, "a", "v").code, "RequestTimeTooSkewed")
    equal(derived_are_valid(), (False, False))
    kv[key].create("a", "v")
    # The node has rejected first the signature, and then the idempotency key.
    equal((proxy.writes(), derived_are_valid()), (5, (True, True)))

    # A wrong `Date` misleads only the ids, and the next answer corrects them.
    proxy = Proxy("misdate")
    items = stage.behind(proxy)
    equal((items.incr("n"), items.incr("n"), proxy.writes()), (1, 2, 3))


def url_opens_the_bucket_in_any_region(stage, key) -> None:
    hosts = ",".join([Proxy("dead").url, *ENDPOINTS]).replace("http://", "")
    url = f"k2v://{KEY['access_key_id']}:{KEY['secret_access_key']}@{hosts}/{BUCKET}?region=eu-west-1"
    equal(stage.closing(Method(None, "from_url")(url))[key].incr("n"), 1)


@slow
def wrong_address_is_named(stage, key) -> None:
    def check(case):
        (endpoints, advice), call = case
        message = fails("Unavailable", getattr(stage.open(endpoints, trust=[])[key], call), "a", "1").message
        assert advice in message, message

    tls = Proxy("tls").url
    mistakes = [([tls], "not trusted"), ([tls, tls], "not trusted")]
    mistakes.append(([SURVIVORS[0].replace("http", "https")], "use http://"))
    # These reset the connection after their answer. Windows then discards what has not been read yet.
    if sys.platform != "win32":
        mistakes += [([Proxy(script).url], "use https://") for script in ("alert", "bad-request")]
        # A node's RPC port also responds with a TLS alert.
        mistakes.append(([Proxy("alert").url], "K2V port"))
    race(check, [*itertools.product(mistakes, ("set", "insert"))])


@slow
def certificate_of_the_guide_is_accepted(stage) -> None:
    assert not stage.behind("tls", trust=[control("/certificate")]).get("a").exists
