"""Runs LangGraph's conformance suite, and tests the adapter with real graphs."""

import enum
import operator
import os
import time
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, TypedDict

import ormsgpack
import pydantic
import pytest
from langchain_core.messages import AIMessage
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.conformance.capabilities import BASE_CAPABILITIES, Capability
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import (
    EXT_CONSTRUCTOR_SINGLE_ARG,
    JsonPlusSerializer,
)
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from troupe_k2v import Bucket, InvalidRequest
from troupe_k2v.adapters.langgraph import TroupeSaver


class State(TypedDict):
    log: Annotated[list, operator.add]


def graph(name):
    """Asks twice, within a subgraph. Each call has a new saver, as after a restart."""
    inner = StateGraph(State).add_node(
        "ask", lambda _: {"log": [interrupt("a?"), interrupt("b?")]}
    )
    outer = (
        StateGraph(State)
        .add_node("inner", inner.add_edge(START, "ask").compile())
        .add_edge(START, "inner")
    )
    return outer.compile(checkpointer=TroupeSaver(name=name))


class Chat(TypedDict):
    document: object
    log: Annotated[list, operator.add]


class DeltaChat(TypedDict):
    log: Annotated[
        list, DeltaChannel(lambda log, writes: sum(writes, log), snapshot_frequency=5)
    ]


@dataclass
class Note:
    text: str


class Status(enum.StrEnum):
    OPEN = "open"


class Order(pydantic.BaseModel):
    cents: int


def chat(saver, state=Chat):
    builder = StateGraph(state).add_node(
        "answer", lambda _: {"log": ["answer"]}, input_schema=state
    )
    return builder.add_edge(START, "answer").compile(checkpointer=saver)


def thread(thread_id):
    return {"configurable": {"thread_id": thread_id}}


def stored(name):
    return list(Bucket.from_env()[f"langgraph/{name}/a/"].items())


def stored_bytes(name):
    return sum(len(item.sort_key) + len(item.value()) for item in stored(name))


def history(agent):
    return [
        (state.values, state.next, [task.result for task in state.tasks])
        for state in agent.get_state_history(thread("a"))
    ]


@pytest.mark.parametrize("capability", Capability)
async def test_conformance(capability):
    @checkpointer_test(name="TroupeSaver")
    async def saver():
        yield TroupeSaver(name=uuid.uuid4().hex)

    if capability not in {*BASE_CAPABILITIES, Capability.PRUNE}:
        pytest.skip(f"{capability.value} is optional, and TroupeSaver does not have it")
    result = (await validate(saver, capabilities={capability.value})).results[
        capability.value
    ]
    print(f"{capability.value}: {result.tests_passed} passed")
    assert result.passed and result.tests_passed, result.failures


async def test_an_interrupted_graph_resumes_with_another_saver():
    graph("resume").invoke({"log": []}, thread(7))
    await graph("resume").ainvoke(Command(resume="x"), thread(7))
    assert graph("resume").invoke(Command(resume="y"), thread(7)) == {"log": ["x", "y"]}
    assert [
        state.metadata["step"] for state in graph("resume").get_state_history(thread(7))
    ] == [1, 0, -1]


def test_a_state_may_be_larger_than_a_value_and_is_deleted_whole():
    state = {"log": [os.urandom(1_200_000)]}
    graph("large").invoke(state, thread("a"))
    assert graph("large").get_state(thread("a")).values == state
    items = Bucket.from_env()["langgraph/large/a/"]
    assert list(items.keys(prefix="part/"))
    TroupeSaver(name="large").delete_thread("a")
    assert not list(items.keys())


def test_deleting_a_thread_leaves_those_with_similar_names():
    others = ["a/", "ab", "a%2F", "é" * 2000, "é" * 2001]
    for name, thread_id in [
        ("odd/a", "a"),
        ("odd", "a"),
        *(("odd", other) for other in others),
    ]:
        graph(name).invoke({"log": [name]}, thread(thread_id))
    TroupeSaver(name="odd").delete_thread("a")
    assert {
        found.config["configurable"]["thread_id"]
        for found in TroupeSaver(name="odd").list(None)
    } == set(others)
    assert graph("odd/a").get_state(thread("a")).values == {"log": ["odd/a"]}


def test_more_writes_than_a_transaction_takes_keep_their_order():
    saver = TroupeSaver(name="writes")
    config = graph("writes").update_state(thread("a"), {"log": []}, "inner")
    saver.put_writes(config, [("log", 1500)], "a", "path 2")
    saver.put_writes(config, [("log", n) for n in range(1500)], "b", "path 1")
    assert [value for _, _, value in saver.get_tuple(config).pending_writes] == list(
        range(1501)
    )


def test_a_long_chat_stores_its_document_once_and_is_read_in_pages(requests):
    ours, theirs = chat(TroupeSaver(name="long")), chat(InMemorySaver())
    for agent in (ours, theirs):
        agent.invoke({"document": "x" * 300_000}, thread("a"))
        for turn in range(66):
            agent.invoke({"log": [turn]}, thread("a"))
    requests.clear()
    states = history(ours)
    print(f"{len(states)} checkpoints: {len(requests)} requests", end=", ")
    assert (len(states), len(requests)) == (201, 10)
    assert states == history(theirs)
    print(f"{stored_bytes('long')} bytes")
    # The input, the write of it, and the channel.
    assert stored_bytes("long") < 4 * 300_000


def test_forks_keep_their_own_values():
    agent = chat(TroupeSaver(name="forks"))
    agent.invoke({"document": "first"}, thread("a"))
    origin = agent.get_state(thread("a")).config
    forks = {
        text: agent.update_state(origin, {"document": text}, "answer")
        for text in ("left", "right")
    }
    assert all(
        agent.get_state(config).values["document"] == text
        for text, config in forks.items()
    )


def test_pruning_leaves_only_the_latest_state_and_the_chat_goes_on():
    saver = TroupeSaver(name="pruned")
    agent, documents = chat(saver), [os.urandom(600_000) for _ in range(2)]
    for document in documents:
        agent.invoke({"document": document}, thread("a"))
    agent.invoke({"log": ["question"]}, thread("a"))
    latest = history(agent)[0]
    saver.prune(["a"])
    assert history(agent) == [latest]
    assert 600_000 < stored_bytes("pruned") < 610_000
    assert agent.invoke({"log": []}, thread("a"))["document"] == documents[1]
    for arguments, options in [("a", {}), (["a"], {"strategy": "all"})]:
        pytest.raises(InvalidRequest, saver.prune, arguments, **options)


@pytest.mark.parametrize("durability", ["sync", "exit"])
def test_pruning_keeps_what_a_delta_channel_is_rebuilt_from(durability):
    saver = TroupeSaver(name=f"delta-{durability}")
    agent, log = chat(saver, DeltaChat), []
    for turn in range(8):
        log += [turn, "answer"]
        agent.invoke({"log": [turn]}, thread("a"), durability=durability)
        saver.prune(["a"])
        assert agent.get_state(thread("a")).values == {"log": log}
    assert len(history(agent)) < 8


def test_a_checkpoint_brings_back_the_values_that_went_while_its_step_ran():
    saver = TroupeSaver(name="gone")
    builder = (
        StateGraph(Chat)
        .add_node("delete", lambda _: saver.delete_thread("a"))
        .add_edge(START, "delete")
    )
    agent = builder.compile(checkpointer=saver)
    agent.invoke({"document": "kept"}, thread("a"), durability="sync")
    assert agent.get_state(thread("a")).values["document"] == "kept"


def test_all_items_of_a_thread_expire_together_after_its_last_write(monkeypatch):
    def expiries():
        return {item.expires[0] for item in stored("expiring")}

    day, start = 86_400, time.time()
    chat(TroupeSaver(name="expiring")).invoke(
        {"document": os.urandom(600_000)}, thread("a")
    )
    for now in (start, start + day):
        monkeypatch.setattr(
            "troupe_k2v.adapters.langgraph.time",
            SimpleNamespace(time=lambda now=now: now),
        )
        chat(TroupeSaver(name="expiring", expires_in=day)).invoke(
            {"log": []}, thread("a")
        )
        [expires] = expiries()
        assert now + day <= expires <= now + 1.5 * day
    chat(TroupeSaver(name="expiring")).invoke({"log": []}, thread("a"))
    assert expiries() == {None}


def test_a_key_that_may_write_runs_no_code(tmp_path):
    agent = chat(TroupeSaver(name="attacked"))
    agent.invoke({"document": "x"}, thread("a"))
    call = ormsgpack.Ext(
        EXT_CONSTRUCTOR_SINGLE_ARG,
        ormsgpack.packb(["os", "mkdir", str(tmp_path / "ran")]),
    )
    [key] = [
        item.sort_key
        for item in stored("attacked")
        if item.sort_key.startswith("value//document/")
    ]
    Bucket.from_env()["langgraph/attacked/a/"].set(
        key, b'["msgpack", []]\n' + ormsgpack.packb(call)
    )
    pytest.raises(TypeError, agent.get_state, thread("a"))
    assert not (tmp_path / "ran").exists()
    chat(
        TroupeSaver(
            name="attacked", serde=JsonPlusSerializer(allowed_msgpack_modules=True)
        )
    ).get_state(thread("a"))
    assert (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    "value",
    [Note("x"), Status.OPEN, Order(cents=1)],
    ids=lambda value: type(value).__name__,
)
@pytest.mark.parametrize(
    "wrap", [lambda value: value, lambda value: {1: [value]}], ids=["alone", "nested"]
)
def test_the_types_of_an_application_are_an_error_until_they_are_allowed(value, wrap):
    saver = TroupeSaver(name=uuid.uuid4().hex)
    chat(saver).invoke({"document": wrap(value)}, thread("a"))
    with pytest.raises(TypeError, match=type(value).__name__):
        chat(saver).invoke({"log": []}, thread("a"))

    values = chat(saver.with_allowlist([type(value)])).get_state(thread("a")).values
    assert repr(values) == repr({"document": wrap(value), "log": ["answer"]})


def test_an_allowed_type_that_cannot_be_rebuilt_or_contains_another_type_is_an_error():
    @dataclass
    class Local:
        text: str

    for value, lost in [(Local("x"), "Local"), (Note(Status.OPEN), "Status")]:
        agent = chat(TroupeSaver(name=uuid.uuid4().hex).with_allowlist([Local, Note]))
        agent.invoke({"document": value}, thread("a"))
        with pytest.raises(TypeError, match=lost):
            agent.get_state(thread("a"))


def test_messages_and_standard_types_need_no_permission():
    document = [
        AIMessage("x"),
        datetime.now(UTC),
        Decimal("1.10"),
        uuid.uuid4(),
        {1, 2},
    ]
    agent = chat(TroupeSaver(name="standard"))
    agent.invoke({"document": document}, thread("a"))
    assert agent.get_state(thread("a")).values["document"] == document
