"""A test application that uses Python's `LocalCopy`. device.js is the JavaScript equivalent.

It reads one call per line of JSON from its standard input.
"""

import json
import logging
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import troupe_k2v
from troupe_k2v import DELETE, Bucket, ChangeFeed, Credentials, Index, K2VError, KeyRing, LocalCopy, merge_fields


def words_of(item) -> set[str]:
    return {word for value in item.values for word in value.decode().split()}


def texts_of(item) -> list[str]:
    return sorted(value.decode() for value in item.values)


def ending_with(suffixes: list[str] | None):
    def include(partition_key: str) -> bool:
        if partition_key.endswith("undecidable"):
            raise ValueError("this `include` fails")
        return partition_key.endswith((*suffixes,))

    return None if suffixes is None else include


def file_of(folder: Path, user: str, partition_key: str) -> Path:
    return folder / quote(user, safe="") / quote(partition_key, safe="")


class Application:
    def __init__(self, folder: Path, fetch_credentials) -> None:
        self.folder = folder
        self.fetch_credentials = fetch_credentials
        self.copies = {}
        self.background = True
        self.merges = []
        self.forms = {}
        self.changed = set()
        self.changed_pairs = set()
        self.key_calls = 0
        self.index_errors = 0
        self.errors = set()
        self.announcements = []
        self.merge_gate = threading.Event()
        self.merge_gate.set()
        self.merge_seconds = 0

    def is_unexpected(self, record: logging.LogRecord) -> bool:
        """Filters what the client logs, and counts the failures of index functions."""
        is_from_index = "index" in record.msg
        self.index_errors += is_from_index
        return not is_from_index and "merge" not in record.msg and "undecidable" not in record.getMessage()

    def run(self, name, arguments):
        try:
            result = getattr(self, name)(*arguments)
        except K2VError as error:
            self.last_error = f"{type(error).__name__}: {error}"
            result = error.code or type(error).__name__
        return json.loads(json.dumps(result))

    def open(self, name, bucket, partition_key, merge, user, options=None):
        self.bucket = self.connect(name, bucket)
        self.user = user
        self.merge_name = merge
        self.options = options or {}
        secret = self.options.get("secret")
        self.key_ring = KeyRing(self.bucket, self.options["ring"], secret) if secret else None
        self.copies.pop(self.options.get("prefix", partition_key), None)
        self.use(partition_key)

    def connect(self, name, bucket):
        return Bucket(bucket["bucket"], bucket["endpoints"], lambda: self.fetch_credentials(name))

    def use(self, partition_key):
        """Later calls go to this partition. The other copies stay open, and share the `Bucket`."""
        self.partition = self.bucket[partition_key]
        self.scope = self.options.get("prefix", partition_key)
        if self.scope not in self.copies:
            self.copies[self.scope] = self.open_copy()
        self.copy = self.copies[self.scope]
        self.items = self.copy.partition(partition_key) if "prefix" in self.options else self.copy

    def open_copy(self):
        def note(keys):
            is_open.wait()
            self.note(copy, scope, keys)

        is_open = threading.Event()
        scope = self.scope
        file = file_of(self.folder, self.user, scope)
        file.parent.mkdir(exist_ok=True)
        copy = LocalCopy.open(
            self.bucket.prefix(scope) if "prefix" in self.options else self.partition,
            file,
            merge=self.merge_name and (merge_fields if self.merge_name == "fields" else self.merge),
            on_change=note,
            background=self.background,
            include=ending_with(self.options.get("include")),
            encryption=self.key_ring,
            newest_first=self.options.get("newestFirst", False),
            indexes={name: self.index(name, version) for name, version in self.options.get("indexes", {}).items()},
        )
        is_open.set()
        return copy

    def reopenWithoutBackground(self):
        self.copies.pop(self.scope).close()
        self.background = False
        self.use(self.partition.key)

    def note(self, copy, scope, keys):
        status = copy.status
        if status.error:
            assert hasattr(troupe_k2v, status.error.name), f"the copy has a bug: {status.error}"
            assert status.error.code or status.error.name != "K2VError", f"the copy has a bug: {status.error}"
            self.errors.add(status.error.code)

        pairs = {key if isinstance(key, tuple) else (scope, key) for key in keys or ()}
        if keys is None:
            # A listing with `entries` would count as the application's read, on which its next edit is based.
            with suppress(K2VError):
                pairs = {(each, key) for each in copy.partitions() for key in copy._handle.peek_keys(each)}
        elif keys:
            self.announcements.append([len(keys), status.progress and vars(status.progress)])
        self.changed |= {key for _, key in pairs}
        self.changed_pairs |= pairs

    def index(self, name, version):
        def keys(item):
            self.key_calls += 1
            if name == "words":
                return [[word] for word in item.text().split()]
            if name == "place":
                return [[item.sort_key, item.partition_key]]
            try:
                return item.json()[f"{name}{version}"]
            except (ValueError, LookupError, TypeError) as error:
                raise LookupError("this index function fails") from error

        return Index(version=version, keys=keys)

    def merge(self, base, local, remote):
        self.merges.append([None if base.is_unknown else base.text(), local.text(), remote.text()])
        self.merge_gate.wait()
        time.sleep(self.merge_seconds)

        if local.sort_key == "unmergeable":
            raise ValueError("this merge fails")
        if local.sort_key.startswith("exact") and base.is_unknown:
            return "no base"
        if local.sort_key == "count" or local.sort_key.startswith("exact"):
            return local.json(0) + remote.json(0) - base.json(0)
        old = set() if base.is_unknown else words_of(base)
        ours, others = words_of(local), words_of(remote)
        return " ".join(sorted((ours & others) | (ours | others) - old)) or DELETE

    def holdMerges(self):
        self.merge_gate.clear()

    def releaseMerges(self, seconds_each=0):
        self.merge_seconds = seconds_each
        self.merge_gate.set()

    def setClockAhead(self, seconds):
        right_time = time.time
        time.time = lambda: right_time() + seconds

    def close(self):
        self.copy.close()

    def edit(self, key, added, share):
        """Adds words, and removes and returns this share of those that the item has."""

        def change(item):
            words = sorted(words_of(item))
            removed.extend(words[: round(len(words) * share)])
            return " ".join(sorted(words[len(removed) :] + added)) or DELETE

        removed = []
        self.items.update(key, change)
        return removed

    def replace(self, key, value):
        """Sets or deletes an item, and returns the values that this has replaced."""

        def change(item):
            seen.extend(old.decode() for old in item.values)
            return DELETE if value is None else value

        seen = []
        self.items.update(key, change)
        return seen

    def count(self, by=1):
        self.items.update("count", lambda item: item.json(0) + by)

    def set(self, values):
        """Makes a separate edit of each item."""
        for key, value in values.items():
            self.save(key, value)

    def setMany(self, values, forms=()):
        values = {key: DELETE if value is None else value for key, value in values.items()}
        self.items.set_many(values, based_on=[self.forms[form] for form in forms])

    def read(self, key, form=None):
        """Returns the item's values, and keeps the item as the `form` on which later edits may be based."""
        self.forms[form] = self.items.get(key)
        return texts_of(self.forms[form])

    def readMany(self, prefix, count):
        self.items.get_many(f"{prefix}{number}" for number in range(count))

    def save(self, key, value, form=None):
        options = {"based_on": self.forms[form]} if form else {}
        if value is None:
            return self.items.delete(key, **options)
        self.items.set(key, value, **options)

    def setWithExpiry(self, method):
        arguments = {"set": ["key", "x"], "setMany": [{"key": "x"}], "update": ["key", lambda _: "x"]}[method]
        getattr(self.items, method.replace("Many", "_many"))(*arguments, expires_in=60)

    def delete(self, key):
        self.items.delete(key)

    def lastError(self):
        return self.last_error

    def keys(self, bounds):
        return [key for key, _ in self.items.entries(**bounds)]

    def details(self, keys):
        """For each item, whether it is unsent, and its values, each with its expiry."""

        def pairs(item):
            return sorted(zip((value.decode() for value in item.values), item.expires, strict=True))

        return [[item.is_unsent, pairs(item)] for item in self.items.get_many(keys)]

    def lists(self):
        """The state of each open copy."""

        def state(status):
            if status.offline:
                return "offline"
            return "live" if status.live else status.error and status.error.code

        return {key: state(copy.status) for key, copy in self.copies.items()}

    def expires(self, key):
        return self.items.get(key).expires

    def removeReceipts(self, seconds):
        return LocalCopy.remove_receipts(self.partition, unused_for=seconds)

    def revert(self, key):
        self.items.revert(key)

    def acceptStore(self):
        self.copy.accept_store()

    def entries(self):
        return {key: texts_of(item) for key, item in self.items.entries()}

    def status(self):
        status = self.copy.status
        refused = {sort_key: code for _, sort_key, code in self.refused()}
        error = status.error and status.error.code
        return {
            "live": status.live,
            "offline": status.offline,
            "unsent": status.unsent,
            "refused": refused,
            "progress": status.progress and vars(status.progress),
            "error": error,
            "message": status.error and status.error.message,
        }

    def refused(self):
        refusals = self.copy.status.refused.items()
        return sorted([*(key if isinstance(key, tuple) else (self.scope, key)), error.code] for key, error in refusals)

    def partitions(self):
        return self.copy.partitions()

    def everything(self):
        listings = {each: self.copy.partition(each).entries() for each in self.copy.partitions()}
        return {each: {key: texts_of(item) for key, item in entries} for each, entries in listings.items()}

    def setInclude(self, suffixes):
        self.copy.set_include(ending_with(suffixes))

    def move(self, source, target):
        self.copy.move(source, target)

    def query(self, index, bounds, after=None):
        entries = self.copy.index(index).entries(**bounds, after=after)
        if entries:
            self.last_entry = entries[-1]
        return [
            [each.key, each.partition_key, each.sort_key, texts_of(each.item), each.item.is_unsent] for each in entries
        ]

    def queryNext(self, index, bounds):
        return self.query(index, bounds, self.last_entry)

    def countIndex(self, index, bounds):
        return self.copy.index(index).count(**bounds)

    def keyCalls(self):
        return self.key_calls

    def indexErrors(self):
        return self.index_errors

    def takeChanged(self):
        taken = sorted(self.changed_pairs)
        self.changed_pairs = set()
        return taken

    def openFeed(self, name, bucket, prefix, include):
        source = self.connect(name, bucket).prefix(prefix)
        file = self.folder / "feed"
        self.feed = ChangeFeed.open(source, file, include=ending_with(include), encryption=self.key_ring)

    def feedRead(self, limit):
        try:
            self.feed.local_copy.sync()
        except K2VError as error:
            # `read` must report unreadable items by itself.
            if error.code != "Unsent":
                raise
        self.delivered = self.feed.read(limit, timeout=0)
        return [[each.item.partition_key, each.item.sort_key, texts_of(each.item)] for each in self.delivered]

    def feedAck(self):
        if self.delivered:
            self.feed.acknowledge(self.delivered[-1])

    def createRing(self, prefix):
        return KeyRing.create(self.bucket, prefix).secret

    def openRing(self, prefix, secret):
        return KeyRing.open(self.bucket, prefix, secret).secret

    def newSecret(self):
        return KeyRing.new_secret()

    def ring(self, method, *arguments):
        return getattr(self.key_ring, method.replace("Secret", "_secret"))(*arguments)

    def discardUnreadable(self, key):
        self.items.discard_unreadable(key)

    def suspend(self):
        self.copy.suspend()

    def resume(self):
        self.copy.resume()

    def networkChanged(self):
        self.copy.network_changed()

    def observed(self):
        return {"merges": self.merges, "changed": sorted(self.changed), "errors": sorted(self.errors)}

    def takeAnnouncements(self):
        """For each change of items since the last call: how many, and the progress."""
        taken = self.announcements
        self.announcements = []
        self.changed = set()
        return taken

    def sync(self, seconds):
        return self.copy.sync(seconds)

    def erase(self, discard_unsent):
        self.copy.erase(discard_unsent=discard_unsent)

    def listAll(self, user):
        return {copy.partition_key: copy.unsent for copy in LocalCopy.list_all(self.folder / quote(user, safe=""))}

    def eraseAll(self, user, discard_unsent):
        LocalCopy.erase_all(self.folder / quote(user, safe=""), discard_unsent=discard_unsent)

    def stored(self):
        return any(self.folder.glob("*/*"))


def main(page_url: str) -> None:
    def fetch_credentials(name):
        with build_opener(ProxyHandler({})).open(page_url + name) as answer:
            return Credentials(*json.load(answer).values())

    application = Application(Path.cwd(), fetch_credentials)
    logging.getLogger("troupe_k2v").addFilter(application.is_unexpected)
    for line in sys.stdin:
        print(json.dumps(application.run(*json.loads(line))), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
