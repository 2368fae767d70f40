"""Keeps receipts out of listings. A *receipt* is the item in which a local copy records its device's last batch."""

RECEIPTS = "~copy/"
"""The prefix of the sort key of every receipt."""

_AFTER_RECEIPTS = "~copy0"
"""The smallest key that is greater than the key of every receipt."""


def is_receipt(sort_key: str) -> bool:
    return sort_key.startswith(RECEIPTS)


def skip_receipts(start: str | None, reverse: bool) -> str | None:
    """Returns where the next page of a listing begins, if the server suggests `start` and receipts are not wanted."""
    if start is None or not is_receipt(start):
        return start
    return RECEIPTS if reverse else _AFTER_RECEIPTS
