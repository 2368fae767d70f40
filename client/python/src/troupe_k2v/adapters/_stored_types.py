"""Checks that LangGraph's serializer can rebuild the objects in stored data.

That serializer returns the plain data of an object whose class is not allowed, cannot be imported or rejects the data,
and only logs a warning. A graph would then compare a string with an enum, and take the wrong branch.
"""

import ormsgpack
from langgraph.checkpoint.serde import jsonplus
from langgraph.checkpoint.serde.base import SerializerProtocol

OBJECT_CODES = {
    jsonplus.EXT_CONSTRUCTOR_SINGLE_ARG,
    jsonplus.EXT_CONSTRUCTOR_POS_ARGS,
    jsonplus.EXT_CONSTRUCTOR_KW_ARGS,
    jsonplus.EXT_METHOD_SINGLE_ARG,
    jsonplus.EXT_PYDANTIC_V1,
    jsonplus.EXT_PYDANTIC_V2,
}
"""The MessagePack extension types whose content is `[MODULE, CLASS, DATA, …]`."""


def check_types(serde: SerializerProtocol, kind: str, data: bytes) -> None:
    """Raises `TypeError` if `serde.loads_typed((kind, data))` would return plain data in place of an object."""
    lost: set[str] = set()

    def rebuild(code: int, content: bytes) -> object:
        built = serde.loads_typed((kind, ormsgpack.packb(ormsgpack.Ext(code, content))))
        if code in OBJECT_CODES or code == jsonplus.EXT_DELTA_SNAPSHOT:
            parts = ormsgpack.unpackb(content, ext_hook=rebuild, option=ormsgpack.OPT_NON_STR_KEYS)
            if code in OBJECT_CODES and type(built) is type(parts[2]):
                lost.add(f"{parts[0]}.{parts[1]}")
        return built

    if kind == "msgpack" and isinstance(serde, jsonplus.JsonPlusSerializer):
        ormsgpack.unpackb(data, ext_hook=rebuild, option=ormsgpack.OPT_NON_STR_KEYS)
    if lost:
        raise TypeError(
            f"a checkpoint contains {', '.join(sorted(lost))}, which cannot be rebuilt. Allow your classes with "
            "LANGGRAPH_STRICT_MSGPACK=true or `checkpointer.with_allowlist([…])`. Each class must be defined at the "
            "top level of its module, and accept the stored values"
        )
