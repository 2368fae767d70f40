"""A store for py-key-value."""

from collections.abc import Sequence

from key_value.aio.stores.base import BaseDestroyCollectionStore, BaseEnumerateKeysStore, ManagedEntry

from .. import NEVER, AsyncBucket, Op
from .._arguments import OMITTED, Omitted, check
from .._asyncio import as_method
from ._deadline import DEADLINE, with_deadline
from ._namespace import Namespace

_read, _write = as_method(Namespace.read), as_method(Namespace.write)
_delete, _clear = as_method(Namespace.delete), as_method(Namespace.clear)


class TroupeStore(BaseEnumerateKeysStore, BaseDestroyCollectionStore):
    """A py-key-value store that keeps its collections in `bucket`, or else in `AsyncBucket.from_env()`.

    An entry can be at most 1 MiB as JSON.
    """

    def __init__(self, bucket: AsyncBucket | Omitted = OMITTED, *, default_collection: str | None = None) -> None:
        self._bucket = AsyncBucket.from_env() if bucket is OMITTED else check("bucket", bucket, AsyncBucket)
        self._bucket = with_deadline(self._bucket, DEADLINE)
        super().__init__(default_collection=default_collection, stable_api=True)

    async def _get_managed_entry(self, *, collection: str, key: str) -> ManagedEntry | None:
        return (await self._get_managed_entries(collection=collection, keys=[key]))[0]

    async def _get_managed_entries(self, *, collection: str, keys: Sequence[str]) -> list[ManagedEntry | None]:
        items = await _read(self._items(collection), keys)
        return [self._serialization_adapter.load_json(item.text() or "") if item else None for item in items]

    async def _put_managed_entry(self, *, collection: str, key: str, managed_entry: ManagedEntry) -> None:
        await self._put_managed_entries(collection=collection, keys=[key], managed_entries=[managed_entry])

    async def _put_managed_entries(
        self, *, collection: str, keys: Sequence[str], managed_entries: Sequence[ManagedEntry], **_: object
    ) -> None:
        def store(key: str, sort_key: str) -> Op:
            text, ttl = self._serialization_adapter.dump_json(entries[key], key=key), entries[key].ttl
            if ttl is not None and ttl <= 0:
                return Op.delete(sort_key)
            return Op.set(sort_key, text, expires_in=ttl or NEVER)

        entries = dict(zip(keys, managed_entries, strict=True))
        await _write(self._items(collection), entries, store)

    async def _delete_managed_entry(self, *, key: str, collection: str) -> bool:
        return bool(await _delete(self._items(collection), [key]))

    async def _delete_managed_entries(self, *, keys: Sequence[str], collection: str) -> int:
        return await _delete(self._items(collection), keys)

    async def _get_collection_keys(self, *, collection: str, limit: int | None = None) -> list[str]:
        keys: list[str] = []
        partition = self._bucket[self._items(collection).partition.key]
        async for sort_key in partition.keys(limit=limit):
            if sort_key.startswith("="):
                keys.append(sort_key[1:])
            elif entry := (await partition.get(sort_key)).json():
                keys.append(entry["key"])
        return keys

    async def _delete_collection(self, *, collection: str) -> bool:
        return bool(await _clear(self._items(collection)))

    def _items(self, collection: str) -> Namespace:
        return Namespace(self._bucket, "key-value", collection)
