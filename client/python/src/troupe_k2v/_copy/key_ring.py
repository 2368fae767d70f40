"""`KeyRing`: the keys with which a local copy encrypts its values end to end."""

from typing import Self

from .. import _arguments as arguments
from .._blocking import as_method
from .._bucket import BaseBucket
from .._calls.call import Answer, Call, Safety
from .._effects import Steps
from .._errors import K2VError, PreconditionFailed
from .._items import Value, encode_value
from .._secrets import hiding_locals
from .partition import item_key, text_of
from .process import native


class KeyRing:
    """The keys of one user or group. They are stored in the partition `{prefix}~keys`, sealed with a secret that the
    server never sees. Pass the ring to `LocalCopy.open` as `encryption`.

    The secret is the owner's recovery code, or a member's invitation. Only the owner may call `rotate`,
    `change_secret`, `invite`, `remove` and `members`. The methods block, and each is safe to call again after an error.
    """

    @hiding_locals
    def __init__(self, bucket: BaseBucket, prefix: str, secret: str, *, context: str | None = None) -> None:
        """Prepares the ring without a request. A local copy takes the keys from its file, so it can start offline.

        Values are bound to `context`, which is the bucket's name by default. Raises `InvalidRequest` with the code
        `MistypedSecret` if the secret's checksum is wrong.
        """
        self._caller = arguments.check("bucket", bucket, BaseBucket)._caller
        prefix = text_of("prefix", bucket.prefix(prefix).prefix)
        if context is not None:
            context = text_of("context", context)
        self._keys = native.KeyRing(bucket.name, prefix, text_of("secret", secret), context)

    @classmethod
    @hiding_locals
    def create(cls, bucket: BaseBucket, prefix: str, *, secret: str | None = None, context: str | None = None) -> Self:
        """Stores a new ring on the server. Its `secret` is the recovery code, which the user must keep.

        Raises `Conflict` with the code `KeyRingExists` if the prefix has a ring with another secret. To be able to
        repeat the call after an error, store a `new_secret()` first and pass it.
        """
        ring = cls(bucket, prefix, cls.new_secret() if secret is None else secret, context=context)
        ring._apply("create")
        return ring

    @classmethod
    @hiding_locals
    def open(cls, bucket: BaseBucket, prefix: str, secret: str, *, context: str | None = None) -> Self:
        """Reads the ring on a new device. Raises `Denied` with the code `WrongSecret` or `NoKeyRing`."""
        ring = cls(bucket, prefix, secret, context=context)
        ring._apply("refresh")
        return ring

    @staticmethod
    def new_secret() -> str:
        """Returns a new random recovery code. Whoever loses the code and all devices loses the data."""
        return native.KeyRing.new_secret()

    @property
    def secret(self) -> str:
        """The recovery code or invitation that opens this ring."""
        return self._keys.secret()

    def rotate(self) -> None:
        """Adds a key for new values. Old values stay readable."""
        self._apply("rotate")

    @hiding_locals
    def change_secret(self, new_secret: str) -> None:
        """Replaces the recovery code with a `new_secret()`, ends all invitations, and adds a key.

        Show and store the new code first, because the change can take effect although the call fails.
        """
        self._apply("change_secret", text_of("new_secret", new_secret))

    def invite(self, member: str) -> str:
        """Returns the secret with which `member` can use the ring. The same name gives the same secret."""
        member = text_of("member", arguments.key("member", member))
        self._apply("invite", member)
        return self._keys.invitation(member)

    def remove(self, member: str) -> None:
        """Ends the invitation of `member`, and adds a key that this member does not get."""
        self._apply("remove", text_of("member", member))

    def members(self) -> list[str]:
        """Returns the names of the invited members."""
        self._apply("refresh")
        return self._keys.members()

    def name(self, text: str) -> str:
        """Returns a keyed hash of `text`, to use as a key that hides the text.

        The call works offline once a local copy that has synced with this ring is open.
        """
        text = text_of("text", text)
        try:
            return self._keys.name(text)
        except K2VError:
            self._apply("refresh")
        return self._keys.name(text)

    def seal(self, partition_key: str, sort_key: str, value: Value) -> bytes:
        """Encrypts a value for one item with the server's newest key, for a write without a local copy."""
        key = item_key((partition_key, sort_key))
        plaintext = encode_value(value)
        self._apply("refresh")
        return self._keys.seal(*key, plaintext)

    def unseal(self, partition_key: str, sort_key: str, value: bytes) -> bytes:
        """Decrypts a value that was read without a local copy, or raises `Conflict` with the code `Unreadable`."""
        key = item_key((partition_key, sort_key))
        plaintext = self._keys.unseal(*key, arguments.check("value", value, bytes), is_fresh=False)
        if plaintext is None:
            self._apply("refresh")
            plaintext = self._keys.unseal(*key, value, is_fresh=True)
        assert plaintext is not None
        return plaintext

    @as_method
    def _apply(self, change: str, argument: str = "") -> Steps[None]:
        def body_of(answer: Answer) -> bytes:
            answer.json()
            assert isinstance(answer.body, bytes)
            return answer.body

        update = self._keys.update(change, argument)
        while body := update.request():
            # Each request of an update is as safe to repeat as a read.
            call = Call("POST", Safety.READ, self._keys.partition_key(), {"transact": ""}, body=body.encode())
            try:
                response = 200, (yield from self._caller.call(call, body_of))
            except PreconditionFailed:
                response = 412, b""
            update.respond(*response)
