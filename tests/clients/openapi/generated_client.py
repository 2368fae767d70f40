"""Makes every call with the client that openapi-python-client has generated as the package `generated_k2v`."""

import importlib
import io
import json
import os
import pkgutil

import generated_k2v.api.k2v as operations
from generated_k2v import Client, models
from generated_k2v.types import File
from signing import sign

BUCKET = os.environ["K2V_BUCKET"]
PARTITION = "generated/é ?#"
client = Client(
    os.environ["K2V_ENDPOINT"],
    headers={"Accept": "application/json"},
    httpx_args={"auth": sign},
    raise_on_unexpected_status=True,
)
unused = {module.name for module in pkgutil.iter_modules(operations.__path__)}


def operation(name):
    unused.discard(name)
    return importlib.import_module(f"{operations.__name__}.{name}")


def call(name, status, *path, **arguments):
    response = operation(name).sync_detailed(BUCKET, *path, client=client, **arguments)
    assert response.status_code == status, (name, response)
    return response


def check_fields(model):
    """A generated model keeps the fields that the description lacks in `additional_properties`."""
    assert not model.additional_properties, model
    return model


def put(status, value, **arguments):
    return call("insert_item", status, PARTITION, sort_key="a &+", body=File(io.BytesIO(value)), **arguments)


def single_items():
    item = {"sort_key": "a &+"}
    assert call("read_item", 404, PARTITION, **item).parsed.code == "NoSuchKey"
    etag = put(204, b"one", if_none_match="*", ttl=3600).headers["etag"]
    assert put(412, b"two", if_none_match="*").parsed.code == "PreconditionFailed"
    assert call("read_item", 200, PARTITION, **item).parsed == ["b25l"]
    token = call("head_item", 200, PARTITION, **item).headers["x-garage-causality-token"]
    call("read_item", 304, PARTITION, **item, causality_token=token, timeout=1)
    call("delete_item", 204, PARTITION, **item, if_match=etag)
    assert call("read_item", 200, PARTITION, **item, causality_token=token).parsed == [None]


def batches():
    def write(sort_key, **more):
        return models.BatchWrite(pk=PARTITION, sk=sort_key, v="eA==", **more)

    marker = call("poll_range", 200, PARTITION, body=models.PollQuery()).parsed.seen_marker
    call("poll_range", 304, PARTITION, body=models.PollQuery(seen_marker=marker, timeout=1))
    call("insert_batch", 204, body=[write("b", expires=4_000_000_000), write("c")])
    [written] = call("insert_batch_with_tokens", 200, body=[write("d", if_="absent")]).parsed
    [failed] = check_fields(call("insert_batch", 412, body=[write("d", if_="absent")]).parsed).failed
    assert (check_fields(failed).sk, failed.etag) == ("d", written.etag)
    changes = call("poll_range", 200, PARTITION, body=models.PollQuery(seen_marker=marker)).parsed
    assert [item.sk for item in changes.items] == ["b", "c", "d"]

    [page] = call("read_batch", 200, body=[models.ReadQuery(partition_key=PARTITION, limit=1, etags=True)]).parsed
    assert (page.next_start, check_fields(page.items[0]).expires) == ("c", [4_000_000_000])
    [row] = call("read_index", 200, prefix="generated/", limit=5, reverse=False).parsed.partition_keys
    assert (check_fields(row).pk, row.entries) == (PARTITION, 3)
    [taken] = call("take", 200, PARTITION, body=models.TakeQuery()).parsed.items
    assert (check_fields(taken).sk, taken.v) == ("b", ["eA=="])
    [deleted] = call("delete_batch", 200, body=[models.DeleteQuery(partition_key=PARTITION, end="d")]).parsed
    assert deleted.deleted_items == 1


def transactions():
    ops = [models.OperationQuery(sk="n", add=2, get=True, ttl=60.5), models.OperationQuery(sk="job", enqueue="eA==")]
    added, _ = call("transact", 200, "generated jobs", body=models.TransactQuery(ops=ops)).parsed.results
    assert (check_fields(added).to_dict()["sum"], added.v) == (2, [])
    [job] = call("take", 200, "generated jobs", body=models.TakeQuery(lease=60, wait=1)).parsed.items
    assert (check_fields(job).name, job.attempts) == ("job", 1)


def pipeline():
    entries = [
        models.PipelineEntry(pk="generated jobs", sk="missing"),
        models.PipelineEntry(pk="generated jobs", transact={"ops": [{"sk": "n", "add": 1}]}),
    ]
    text = call("pipeline", 200, body=models.PipelineQuery(entries=entries)).content
    lines = [check_fields(models.PipelineLine.from_dict(json.loads(line))) for line in text.splitlines()]
    assert {line.index: line.status for line in lines} == {0: 404, 1: 200}


def watch():
    # The generated function would wait for the end of the response, so only its request is used.
    for request in [
        operation("watch")._get_kwargs(BUCKET, watch=models.WatchWatch(""), partitions=json.dumps([PARTITION])),
        operation("watch_with_body")._get_kwargs(BUCKET, body=models.WatchQuery(partitions=[PARTITION])),
    ]:
        with client.get_httpx_client().stream(**request) as response:
            data = (json.loads(line[6:]) for line in response.iter_lines() if line.startswith("data: "))
            assert check_fields(models.ResetEvent.from_dict(next(data))).pk is None
            assert check_fields(models.ItemEvent.from_dict(next(data))).sk == "d"
            check_fields(models.ReadyEvent.from_dict(next(data)))


single_items()
batches()
transactions()
pipeline()
watch()
call("revoke", 204, body=models.RevokeQuery(prefix="generated/"))
assert check_fields(operation("read_limits").sync(client=client)).sort_key_bytes_max == 1024
assert not unused, f"not called: {unused}"
print("the generated client makes every call")
