"""Troupe as the store of other libraries. Each module needs its library, which the extra of its name installs."""

import asyncio
from typing import Any


def _in_thread(name: str) -> Any:
    """The blocking method of this name, for asyncio."""

    async def method(self: object, *args: Any, **kwargs: Any) -> Any:
        return await asyncio.to_thread(getattr(self, name), *args, **kwargs)

    return method
