"""Scenarios that need a real browser: its limit of six connections, frozen tabs, CORS, and its storage quota."""

import json
from contextlib import contextmanager

from cluster import BUCKET, CORS

from .catalogue import in_a_browser
from .devices import BrowserDevice
from .store import WAIT_SECONDS_MAX, User, wait_until


def open_lists(device: BrowserDevice, tab, keys: list[str]) -> None:
    """Adds copies of these partitions to the tab's `lists`. They share a new `Bucket`."""
    script = """async ([name, options, keys]) => {
      const { LocalCopy } = await import('/local-copy.js')
      const bucket = (await import('/device.js')).connect(name, options)
      globalThis.lists ??= {}
      for (const key of keys) lists[key] = await LocalCopy.open(bucket.partition(key), { user: 'ann' })
    }"""
    tab.evaluate(script, [device.name, {"bucket": BUCKET, "endpoints": device.link.endpoints}, keys])


def exchange(user: User, tabs: list, word: str) -> None:
    """Each list of these tabs receives an item, and then sends one, without a call of `sync`."""
    has_all = """async (word) => {
      const items = await Promise.all(Object.values(lists).map((list) => list.get(word)))
      return items.every((item) => item.exists)
    }"""
    partitions = [user.store.bucket[key] for tab in tabs for key in tab.evaluate("Object.keys(lists)")]
    for partition in partitions:
        partition.set(word, "theirs")
    for tab in tabs:
        wait_until("each list receives", lambda tab=tab: tab.evaluate(has_all, word))
        tab.evaluate("(word) => Promise.all(Object.values(lists).map((list) => list.set(word, 'mine')))", word)
    for partition in partitions:
        wait_until("each list sends", lambda partition=partition: partition.get(word).values[0] == b"mine")


def await_live(tab) -> None:
    wait_until("all are live", lambda: tab.evaluate("Object.values(lists).every((list) => list.status.live)"))


@contextmanager
def frozen(tab, script: str = "debugger"):
    """Stops the tab without warning, where the script reaches a `debugger` statement."""
    session = tab.context.new_cdp_session(tab)
    pauses = []
    session.on("Debugger.paused", lambda event: pauses.append(event))
    session.send("Debugger.enable")
    session.send("Runtime.evaluate", {"expression": f"setTimeout(async () => {{ {script} }})"})
    # Playwright delivers events only during a call.
    wait_until("the tab is frozen", lambda: tab.context.cookies() or pauses)
    yield
    session.detach()


@in_a_browser
def fifty_copies_share_one_stream_also_as_they_come_and_go(user: User, kind) -> None:
    user.store.keep_cursors(user.cleanup)
    device = kind()
    device.call("close")
    [tab] = device.tabs
    watches = set()
    tab.on("request", lambda request: watches.add(request) if "watch" in request.url else None)
    for end in ("requestfailed", "requestfinished"):
        tab.on(end, lambda request: watches.discard(request))

    def is_one_stream(keys: list[str]) -> bool:
        await_live(tab)
        return [sorted(json.loads(watch.post_data)["partitions"]) for watch in watches] == [keys]

    keys = [f"{user.prefix}{n:02}" for n in range(50)]
    open_lists(device, tab, keys)
    wait_until("one stream is left", lambda: is_one_stream(keys))
    exchange(user, [tab], "first")

    for key in keys[5:]:
        tab.evaluate("(key) => { lists[key].close(); delete lists[key] }", key)
    wait_until("the stream has shrunk", lambda: is_one_stream(keys[:5]))
    device.link.set_up(False)
    wait_until("all are offline", lambda: tab.evaluate("Object.values(lists).every((list) => list.status.offline)"))
    device.link.set_up(True)
    exchange(user, [tab], "second")


@in_a_browser
def more_buckets_and_tabs_than_connections_all_sync(user: User, kind) -> None:
    device = kind()
    tabs = [device.new_tab() for _ in range(4)]
    for index, tab in enumerate(tabs):
        open_lists(device, tab, [f"{user.prefix}{index}/own", f"{user.prefix}common"])
        open_lists(device, tab, [f"{user.prefix}{index}/shared"])
    for tab in tabs:
        await_live(tab)
    exchange(user, tabs, "first")

    tabs.pop().close()
    exchange(user, tabs, "second")


@in_a_browser
def a_tab_that_freezes_within_an_edit_stalls_no_other_and_loses_nothing(user: User, kind) -> None:
    device = kind()
    device.open()
    device.sync()

    # The second tab syncs. It stops after it has read the count, and thaws with that stale value.
    script = """
      const { copy } = await import('/device.js')
      globalThis.editing = copy.update('count', (item) => { debugger; return item.json(0) + 10 })
    """
    with frozen(device.tabs[1], script):
        device.call("count", tab=0)
        user.partition.set("theirs", "x")
        wait_until("the first tab sends", lambda: user.items().get("count") == ["1"])
        wait_until("it receives", lambda: "theirs" in device.call("entries", tab=0))

    device.tabs[1].evaluate("editing")
    assert device.sync() == user.items() == {"count": ["11"], "theirs": ["x"]}


@in_a_browser
def a_missing_cors_rule_is_named(user: User, kind) -> None:
    def set_rules(rules: list) -> None:
        file = user.store.folder / "cors.json"
        file.write_text(json.dumps(rules))
        user.store.require(0, "bucket", "cors", BUCKET, "--set", str(file))
        nodes = range(len(user.store.nodes))
        wait_until("all nodes have them", lambda: all(user.store.has_cors(node) == (rules == CORS) for node in nodes))

    user.cleanup.callback(set_rules, CORS)
    set_rules([CORS[0] | {"AllowedOrigin": ["https://another.example"]}])
    device = kind()
    device.call("set", {"milk": "kept"})
    assert device.call("sync", WAIT_SECONDS_MAX) == "CorsBlocked"
    assert not device.call("status")["offline"]

    device.link.set_up(False)
    wait_until("an outage is still one", lambda: device.call("status")["offline"])
    set_rules(CORS)

    def is_probed_often() -> bool:
        assert device.call("sync", 0.5) is False
        return device.link.probes > 2 * len(user.store.nodes)

    device.link.has_nodes = False
    device.link.set_up(True)
    wait_until("a proxy's error page is an outage too", is_probed_often)
    assert device.call("status")["offline"]

    device.link.has_nodes = True
    assert device.sync() == user.items() == {"milk": ["kept"]}


@in_a_browser
def a_browser_without_room_reads_its_copy_and_goes_on_later(user: User, kind) -> None:
    device = kind()
    device.call("set", {"milk": "kept"})
    device.sync()
    settings = device.context.new_cdp_session(device.new_tab())
    origin = {"origin": device.url.rstrip("/")}

    def fill() -> None:
        settings.send("Storage.overrideQuotaForOrigin", origin | {"quotaSize": 1})
        # Chromium remembers for half a minute that there was room.
        wait_until("there is no room", lambda: device.call("revert", "milk") == "DeviceFull")

    fill()
    device.restart()
    user.partition.set("tea", "green")
    assert device.call("set", {"milk": "refused"}) == "DeviceFull"
    assert device.call("entries") == {"milk": ["kept"]}
    wait_until("the status tells", lambda: device.call("status")["error"] == "DeviceFull")

    settings.send("Storage.overrideQuotaForOrigin", origin)
    wait_until("it goes on", lambda: "tea" in device.call("entries"))
    fill()
    assert device.call("erase", False) is None
    assert not device.call("stored")


@in_a_browser
def a_new_tab_takes_over_from_a_frozen_one(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.tabs[0].evaluate("() => { globalThis.fetch = () => new Promise(() => (globalThis.isStuck = true)) }")
    device.call("count")
    device.tabs[0].wait_for_function("globalThis.isStuck")
    device.open()
    assert device.sync() == user.items() == {"count": ["1"]}


@in_a_browser
def a_copy_reconnects_unless_the_browser_has_cleared_its_storage(user: User, kind) -> None:
    device = kind()
    [tab] = device.tabs
    # Every third write commits, but the page only sees its connection close.
    tab.evaluate("""() => {
      const { commit } = IDBTransaction.prototype
      let writes = 0
      IDBTransaction.prototype.commit = function () {
        commit.call(this)
        if (this.mode !== 'readwrite' || ++writes % 3) return
        this.addEventListener('complete', (event) => event.stopImmediatePropagation(), { capture: true })
        this.db.close()
        setTimeout(() => this.db.dispatchEvent(new Event('close')))
      }
    }""")
    for _ in range(9):
        assert device.call("count") is None
    assert device.sync() == user.items() == {"count": ["9"]}

    storage = {"origin": device.url.rstrip("/"), "storageTypes": "indexeddb"}
    device.context.new_cdp_session(tab).send("Storage.clearDataForOrigin", storage)
    wait_until("it closes", lambda: device.call("status")["error"] == "Closed")
    assert device.call("count") == "Closed"
    assert not device.call("stored")
