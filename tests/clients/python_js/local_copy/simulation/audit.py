"""Checks that the requests of one device follow the rules of client/local-copies.md, in every scenario."""

import base64
import json

from .network import Exchange

BATCH_ITEMS_MAX = 500
BATCH_BYTES_MAX = 256 << 10
GROUP_ITEMS_MAX = 999
GROUP_BYTES_MAX = 4 << 20
LARGE_ITEM_BYTES = 64 << 10
RECEIPT_BLOCK_BYTES = 128


def check(exchanges: list[Exchange]) -> None:
    contents = {}
    for exchange in filter(is_batch, exchanges):
        _check_batch(exchange)
        if batch_id := receipt_in(exchange)["batch"]:
            assert contents.setdefault(batch_id, exchange.body) == exchange.body, "two batches have one id"

    for exchange in exchanges:
        if "watch" in exchange.query and exchange.body.get("tags"):
            assert exchange.body.keys() <= {"prefix", "tags", "lastEventId"}, "a node refuses this tag watch"
        elif "watch" in exchange.query:
            assert exchange.body["prune"], "a watch would take an expired cursor for a loss"


def is_batch(exchange: Exchange) -> bool:
    """A cancellation is one too."""
    return isinstance(exchange.body, list) and "search" not in exchange.query


def is_receipt_read(exchange: Exchange) -> bool:
    return "transact" in exchange.query and "get" in exchange.body["ops"][0] and not is_for_ring(exchange)


def is_for_ring(exchange: Exchange) -> bool:
    return exchange.partition_key.endswith("~keys")


def receipt_in(batch: Exchange) -> dict:
    return json.loads(base64.b64decode(batch.body[-1]["v"]))


def keys_in(batch: Exchange) -> list[str]:
    return [write["sk"] for write in batch.body[:-1]]


def _check_batch(batch: Exchange) -> None:
    *writes, receipt = batch.body
    assert receipt["sk"].startswith("~copy/") and receipt.get("if"), "a batch lacks its conditional receipt"
    assert "expires" not in receipt and len(base64.b64decode(receipt["v"])) % RECEIPT_BLOCK_BYTES == 0
    assert batch.query["stamp"] == receipt["pk"]
    assert receipt_in(batch)["batch"] or not writes, "a cancellation has items"
    assert not any(key.startswith("~copy/") for key in keys_in(batch)), "a batch writes another's receipt"

    sizes = [len(write["v"] or "") for write in writes]
    # Scenarios give this prefix to the items of a `set_many` that exceeds an ordinary batch.
    if all(key.startswith("tied") for key in keys_in(batch)):
        assert len(sizes) <= GROUP_ITEMS_MAX and sum(sizes) <= GROUP_BYTES_MAX, "a group is too large"
        return
    assert len(sizes) <= BATCH_ITEMS_MAX
    assert len(sizes) <= 1 or (max(sizes) <= LARGE_ITEM_BYTES and sum(sizes) <= BATCH_BYTES_MAX), "a batch is too large"
