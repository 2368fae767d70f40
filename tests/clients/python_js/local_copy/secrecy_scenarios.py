"""Searches everything that real nodes have written for what an encrypted local copy must hide."""

import base64
import secrets
from pathlib import Path

from zstandard import ZstdDecompressor

from .catalogue import with_both_kinds
from .encryption_scenarios import store_ring, stored_ring
from .ring import CODE, secret_of
from .store import User

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


def contents_of(files: list[Path]) -> bytes:
    """Returns the bytes of `files`, and what the compressed frames in them contain."""
    parts = []
    for file in filter(Path.is_file, files):
        data = file.read_bytes()
        parts.append(data)
        if "backup" in file.parts and (start := data.find(ZSTD_MAGIC)) >= 0:
            parts.append(ZstdDecompressor().decompressobj().decompress(data[start:]))
    return b"".join(parts)


def spellings(secret: bytes) -> list[bytes]:
    """Returns `secret` itself, in hex, and in base64 at each of the three alignments."""
    return [secret, secret.hex().encode(), *(base64.b64encode(secret[skip:])[:-4] for skip in range(3))]


@with_both_kinds
def files_logs_and_backups_contain_no_plaintext_and_no_secret(user: User, *kinds) -> None:
    options = store_ring(user)
    hidden = [CODE.encode(), CODE.replace("-", "").encode(), secret_of(CODE)]
    for kind in kinds:
        owner = kind(**options)
        text, title = secrets.token_hex(16), secrets.token_hex(16)
        invitation = owner.call("ring", "invite", title)
        member = kind(secret=invitation, ring=user.prefix)
        member.call("set", {member.call("ring", "name", title): text})
        assert member.sync() == owner.sync()
        owner.call("ring", "remove", title)
        member.link.set_up(False)
        hidden += [text.encode(), title.encode(), invitation.encode(), secret_of(invitation)]
    hidden += [bytes.fromhex(key["key"]) for key in stored_ring(user).contents["keys"].values()]

    # The search must find a value that is not encrypted, in the store and in the backup.
    visible = secrets.token_hex(16).encode()
    user.album("plain").set("visible", visible)
    user.store.back_up()
    folder = user.store.folder
    stores = contents_of([file for node in range(len(user.store.nodes)) for file in folder.glob(f"{node}/**/*")])
    backup = contents_of([*folder.glob("backup/**/*")])
    logs = contents_of([*folder.glob("*.log")])
    assert visible in stores and visible in backup and logs

    for secret in hidden:
        assert not any(each in place for each in spellings(secret) for place in (stores, backup, logs)), secret
