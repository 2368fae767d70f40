"""LangGraph's conformance suite, and real graphs."""

import operator
import os
import uuid
from typing import Annotated, TypedDict

import pytest
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.conformance.capabilities import BASE_CAPABILITIES, Capability
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from troupe_k2v import Bucket
from troupe_k2v.adapters.langgraph import TroupeSaver


class State(TypedDict):
    log: Annotated[list, operator.add]


def graph(name):
    """Asks twice, within a subgraph. Each call has a new saver, as after a restart."""
    inner = StateGraph(State).add_node("ask", lambda _: {"log": [interrupt("a?"), interrupt("b?")]})
    outer = StateGraph(State).add_node("inner", inner.add_edge(START, "ask").compile()).add_edge(START, "inner")
    return outer.compile(checkpointer=TroupeSaver(name=name))


def thread(thread_id):
    return {"configurable": {"thread_id": thread_id}}


@pytest.mark.parametrize("capability", Capability)
async def test_conformance(capability):
    @checkpointer_test(name="TroupeSaver")
    async def saver():
        yield TroupeSaver(name=uuid.uuid4().hex)

    if capability not in BASE_CAPABILITIES:
        pytest.skip(f"{capability.value} is optional, and TroupeSaver does not have it")
    result = (await validate(saver, capabilities={capability.value})).results[capability.value]
    print(f"{capability.value}: {result.tests_passed} passed")
    assert result.passed and result.tests_passed, result.failures


async def test_an_interrupted_graph_resumes_with_another_saver():
    graph("resume").invoke({"log": []}, thread(7))
    await graph("resume").ainvoke(Command(resume="x"), thread(7))
    assert graph("resume").invoke(Command(resume="y"), thread(7)) == {"log": ["x", "y"]}
    assert [state.metadata["step"] for state in graph("resume").get_state_history(thread(7))] == [1, 0, -1]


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
    for name, thread_id in [("odd/a", "a"), ("odd", "a"), *(("odd", other) for other in others)]:
        graph(name).invoke({"log": [name]}, thread(thread_id))
    TroupeSaver(name="odd").delete_thread("a")
    assert {found.config["configurable"]["thread_id"] for found in TroupeSaver(name="odd").list(None)} == set(others)
    assert graph("odd/a").get_state(thread("a")).values == {"log": ["odd/a"]}


def test_more_writes_than_a_transaction_takes_keep_their_order():
    saver = TroupeSaver(name="writes")
    config = graph("writes").update_state(thread("a"), {"log": []}, "inner")
    saver.put_writes(config, [("log", 1500)], "a", "path 2")
    saver.put_writes(config, [("log", n) for n in range(1500)], "b", "path 1")
    assert [value for _, _, value in saver.get_tuple(config).pending_writes] == list(range(1501))
