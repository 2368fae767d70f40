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
from troupe_k2v import DELETE, Bucket, Credentials, K2VError, LocalCopy
from troupe_k2v._copy.step import KeyRange


def words_of(item) -> set[str]:
    return {word for value in item.values for word in value.decode().split()}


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
        self.errors = set()
        self.announcements = []
        self.merge_gate = threading.Event()
        self.merge_gate.set()
        self.merge_seconds = 0

    def run(self, name, arguments):
        try:
            result = getattr(self, name)(*arguments)
        except K2VError as error:
            self.last_error = f"{type(error).__name__}: {error}"
            result = error.code or type(error).__name__
        return json.loads(json.dumps(result))

    def open(self, name, bucket, partition_key, merge, user):
        self.bucket = Bucket(bucket["bucket"], bucket["endpoints"], lambda: self.fetch_credentials(name))
        self.user = user
        self.has_merge = bool(merge)
        self.copies.pop(partition_key, None)
        self.use(partition_key)

    def use(self, partition_key):
        """Later calls go to the copy of this partition. The others stay open, and share the `Bucket`."""

        def note(keys):
            is_open.wait()
            self.note(copy, keys)

        self.partition = self.bucket[partition_key]
        if partition_key not in self.copies:
            is_open = threading.Event()
            file = file_of(self.folder, self.user, partition_key)
            file.parent.mkdir(exist_ok=True)
            merge = self.merge if self.has_merge else None
            copy = LocalCopy.open(self.partition, file, merge=merge, on_change=note, background=self.background)
            self.copies[partition_key] = copy
            is_open.set()
        self.copy = self.copies[partition_key]

    def reopenWithoutBackground(self):
        self.copies.pop(self.partition.key).close()
        self.background = False
        self.use(self.partition.key)

    def note(self, copy, keys):
        status = copy.status
        if status.error:
            assert hasattr(troupe_k2v, status.error.name), f"the copy has a bug: {status.error}"
            self.errors.add(status.error.code)
        if keys is None:
            # A listing with `entries` would count as the application's read, on which its next edit is based.
            with suppress(K2VError), copy._disk.step(writes=False) as step:
                self.changed |= {record.key for record in step.page(KeyRange()) if record.local}
        elif keys:
            self.changed |= keys
            self.announcements.append([len(keys), status.progress and vars(status.progress)])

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
        self.copy.update(key, change)
        return removed

    def replace(self, key, value):
        """Sets or deletes an item, and returns the values that this has replaced."""

        def change(item):
            seen.extend(old.decode() for old in item.values)
            return DELETE if value is None else value

        seen = []
        self.copy.update(key, change)
        return seen

    def count(self, by=1):
        self.copy.update("count", lambda item: item.json(0) + by)

    def set(self, values):
        """Makes a separate edit of each item."""
        for key, value in values.items():
            self.save(key, value)

    def setMany(self, values, forms=()):
        values = {key: DELETE if value is None else value for key, value in values.items()}
        self.copy.set_many(values, based_on=[self.forms[form] for form in forms])

    def read(self, key, form=None):
        """Returns the item's values, and keeps the item as the `form` on which later edits may be based."""
        self.forms[form] = self.copy.get(key)
        return sorted(value.decode() for value in self.forms[form].values)

    def readMany(self, prefix, count):
        self.copy.get_many(f"{prefix}{number}" for number in range(count))

    def save(self, key, value, form=None):
        options = {"based_on": self.forms[form]} if form else {}
        if value is None:
            return self.copy.delete(key, **options)
        self.copy.set(key, value, **options)

    def setWithExpiry(self, method):
        arguments = {"set": ["key", "x"], "setMany": [{"key": "x"}], "update": ["key", lambda _: "x"]}[method]
        getattr(self.copy, method.replace("Many", "_many"))(*arguments, expires_in=60)

    def delete(self, key):
        self.copy.delete(key)

    def lastError(self):
        return self.last_error

    def keys(self, bounds):
        return [key for key, _ in self.copy.entries(**bounds)]

    def details(self, keys):
        """For each item, whether it is unsent, and its values, each with its expiry."""

        def pairs(item):
            return sorted(zip((value.decode() for value in item.values), item.expires, strict=True))

        return [[item.is_unsent, pairs(item)] for item in self.copy.get_many(keys)]

    def lists(self):
        """The state of each open copy."""

        def state(status):
            if status.offline:
                return "offline"
            return "live" if status.live else status.error and status.error.code

        return {key: state(copy.status) for key, copy in self.copies.items()}

    def expires(self, key):
        return self.copy.get(key).expires

    def removeReceipts(self, seconds):
        return LocalCopy.remove_receipts(self.partition, unused_for=seconds)

    def revert(self, key):
        self.copy.revert(key)

    def acceptStore(self):
        self.copy.accept_store()

    def entries(self):
        return {key: sorted(value.decode() for value in item.values) for key, item in self.copy.entries()}

    def status(self):
        status = self.copy.status
        refused = {key: error.code for key, error in status.refused.items()}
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
    for line in sys.stdin:
        print(json.dumps(application.run(*json.loads(line))), flush=True)


logging.getLogger("troupe_k2v").addFilter(lambda record: "`merge`" not in record.msg)
if __name__ == "__main__":
    main(sys.argv[1])
