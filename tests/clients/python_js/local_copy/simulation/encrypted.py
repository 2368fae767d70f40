"""A model of the server on which every device encrypts, so that any scenario can run with encryption.

The model stores ciphertext. The backend of a scenario has the recovery code, and reads and writes plaintext.
"""

import base64
import random

from ..ring import CODE, Ring
from . import model

ROTATION_ODDS = 0.05
"""The probability that the backend adds a key after a batch, in a store that `rotates`."""


class Partition(model.Partition):
    bucket: "Bucket"

    def shown(self, key: str) -> dict:
        entry = super().shown(key)
        if key.startswith("~copy/"):
            return entry
        values = [value and self.bucket.unseal(self.key, key, value) for value in entry["v"]]
        # A server without encryption shows equal values once.
        places = {value: at for at, value in enumerate(values)}
        lists = {name: [entry[name][at] for at in places.values()] for name in ("expires", "cts") if name in entry}
        return {**entry, **lists, "v": [*places]}

    def encoded(self, key: str, value) -> str | None:
        plain = super().encoded(key, value)
        if plain is None or key.startswith("~copy/"):
            return plain
        return base64.b64encode(self.bucket.ring(self.key).seal(self.key, key, base64.b64decode(plain))).decode()


class Bucket(model.Bucket):
    def __init__(self, rotates: bool) -> None:
        super().__init__()
        self.rotates = rotates

    def __getitem__(self, key: str) -> model.Partition:
        if key not in self.partitions and not key.endswith("~keys"):
            self.partitions[key] = Partition(key)
            self.partitions[key].bucket = self
        return super().__getitem__(key)

    def ring(self, partition_key: str, may_create: bool = True) -> Ring:
        """Returns the stored ring of the user who owns the partition."""
        ring = Ring("/".join(partition_key.split("/")[:2]) + "/")
        stored = self[ring.partition_key]
        if may_create and not stored.get("ring").values:
            stored.set("ring", ring.rotate())
        for value in stored.get("ring").values:
            ring.absorb(value)
        return ring

    def unseal(self, partition_key: str, key: str, value: str) -> str:
        ring = self.ring(partition_key, may_create=False)
        return base64.b64encode(ring.unseal(partition_key, key, base64.b64decode(value))).decode()

    def _write(self, grant: model.Grant, partition: model.Partition, writes: list[dict]) -> None:
        super()._write(grant, partition, writes)
        if not isinstance(partition, Partition) or not writes:
            return

        # This raises if a device has sent plaintext, or has used a key that the server's ring lacks.
        for write in writes:
            partition.get(write["sk"])
        if self.rotates and random.random() < ROTATION_ODDS:
            ring = self.ring(partition.key)
            self[ring.partition_key].set("ring", ring.rotate())


class Store(model.Store):
    def __init__(self, rotates: bool) -> None:
        super().__init__()
        self.bucket = Bucket(rotates)

    def copy_options(self, prefix: str) -> dict:
        self.bucket.ring(prefix)
        return {"secret": CODE, "ring": prefix}
