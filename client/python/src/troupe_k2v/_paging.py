"""Pagination of listings, one request per page."""

from collections.abc import Callable
from typing import Generic, TypeVar

from . import _arguments as arguments
from ._effects import Emit, Steps, Stream
from ._errors import Unavailable

T = TypeVar("T")


class Pager(Generic[T]):
    """Iterates over a listing page by page.

    `fetch` takes a start key and a page size, and returns the page's entries and the start key of the next page, or
    `None` at the end.
    """

    def __init__(
        self,
        fetch: Callable[[str | None, int], Steps[tuple[list[T], str | None]]],
        start: str | None,
        limit: int | None,
        page_size: int,
    ) -> None:
        self._fetch = fetch
        self._start = start
        self._remaining = None if limit is None else arguments.count("limit", limit, least=0)
        self._page_size = arguments.count("page_size", page_size, least=1)

    def next_page(self) -> Steps[list[T]]:
        """Fetches the next page of entries. Returns an empty list only at the end of the listing."""
        while self._remaining != 0:
            size = min(self._page_size, self._remaining or self._page_size)
            try:
                page, self._start = yield from self._fetch(self._start, size)
            except Unavailable as error:
                if error.code != "ResponseTooLarge" or size == 1:
                    raise
                self._page_size = max(1, size // 4)
                continue
            if self._start is None:
                self._remaining = 0
            elif self._remaining is not None:
                self._remaining = max(0, self._remaining - len(page))
            if page:
                return page
        return []

    def entries(self) -> Stream[T]:
        while page := (yield from self.next_page()):
            for entry in page:
                yield Emit(entry)
