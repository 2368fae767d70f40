"""Adapters that make Troupe a storage backend for other libraries.

Each module needs its library, which the package extra of the same name installs.
"""

import asyncio
from typing import Any


def _in_thread(name: str) -> Any:
    """Returns an async method that runs the object's blocking method `name` in a worker thread."""

    async def method(self: object, *args: Any, **kwargs: Any) -> Any:
        return await asyncio.to_thread(getattr(self, name), *args, **kwargs)

    return method
