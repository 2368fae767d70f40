"""A third implementation of the encrypted format of client/encryption.md, with which tests check the other two."""

import json
import random

from cluster import BUCKET
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

VERSION = b"\xf5"
OVERHEAD_BYTES = 37
ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

CODE = "KQPX-0EGX-PJQW-8P5B-1BC5-0X2G-Z3XQ"
"""The recovery code of the rings that tests store directly."""


class Ring:
    """The ring of a prefix, as the holder of a recovery code sees it."""

    def __init__(self, prefix: str, code: str = CODE, context: str = BUCKET) -> None:
        self.partition_key = f"{prefix}~keys"
        self.context = context
        self.secret = secret_of(code)
        self.contents: dict = {"keys": {}, "members": {}, "revoked": []}

    def absorb(self, stored: bytes) -> None:
        contents = json.loads(self._decrypt(self.secret, self.partition_key, "ring", stored))
        self.contents = {**contents, "keys": self.contents["keys"] | contents["keys"]}

    def rotate(self) -> bytes:
        """Adds a key, and returns the value of the item `ring`."""
        keys = self.contents["keys"]
        keys[random.randbytes(8).hex()] = {"generation": len(keys) + 1, "key": random.randbytes(32).hex()}
        secret_id = _derive(self.secret, "troupe secret id")[:8]
        return self._encrypt(secret_id, self.secret, self.partition_key, "ring", json.dumps(self.contents).encode())

    def seal(self, partition_key: str, sort_key: str, plaintext: bytes) -> bytes:
        key_id, key = max(self.contents["keys"].items(), key=lambda each: (each[1]["generation"], each[0]))
        return self._encrypt(bytes.fromhex(key_id), bytes.fromhex(key["key"]), partition_key, sort_key, plaintext)

    def unseal(self, partition_key: str, sort_key: str, value: bytes) -> bytes:
        """Raises unless a key of the ring has encrypted `value` for this item."""
        key = self.contents["keys"][key_id_of(value)]
        return self._decrypt(bytes.fromhex(key["key"]), partition_key, sort_key, value)

    def _encrypt(self, key_id: bytes, key: bytes, partition_key: str, sort_key: str, plaintext: bytes) -> bytes:
        header, nonce = VERSION + key_id, random.randbytes(12)
        return header + nonce + self._cipher(key, partition_key).encrypt(nonce, plaintext, header + sort_key.encode())

    def _decrypt(self, key: bytes, partition_key: str, sort_key: str, value: bytes) -> bytes:
        return self._cipher(key, partition_key).decrypt(value[9:21], value[21:], value[:9] + sort_key.encode())

    def _cipher(self, key: bytes, partition_key: str) -> AESGCM:
        return AESGCM(_derive(key, "troupe value", self.context, partition_key))


def key_id_of(value: bytes) -> str:
    assert value.startswith(VERSION), f"{value[:40]!r} is not encrypted"
    return value[1:9].hex()


def secret_of(text: str) -> bytes:
    """Returns the bytes of a recovery code or an invitation."""
    bits = "".join(f"{ALPHABET.index(each):05b}" for each in text.removeprefix("invite-").replace("-", ""))
    return int(bits[:128], 2).to_bytes(16)


def _derive(key: bytes, *parts: str) -> bytes:
    info = b"".join(len(part.encode()).to_bytes(4) + part.encode() for part in parts)
    return HKDF(SHA256(), 32, None, info).derive(key)
