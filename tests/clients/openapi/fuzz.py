"""Runs Schemathesis against a node: fuzz.py DESCRIPTION. The endpoint, bucket and credentials are in the environment.

Every response must match the description, and every request that the description forbids must fail. A request that the
description allows may fail too, because a schema cannot express which tokens the server has issued.
"""

import json
import os
import sys
import time
from pathlib import Path

import schemathesis
from schemathesis.cli import schemathesis as command
from signing import sign

EXAMPLES = os.environ.get("TROUPE_OPENAPI_EXAMPLES", "20")
SEED = os.environ.get("TROUPE_OPENAPI_SEED", "1")
CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "negative_data_rejection",
    "error_code_conformance",
]

description = json.loads(Path(sys.argv[1]).read_text())
without_success = {operation["operationId"] for path in description["paths"].values() for operation in path.values()}


def end_stream(response, **_):
    """An event stream has no end, so it is cut off when it has caught up."""
    if response.headers.get("content-type") == "text/event-stream":
        body = b""
        for chunk in response.iter_content(None):
            body += chunk
            if b"event: ready\n" in body:
                break
        response.close()
        response._content = body


def authenticate(request):
    request.register_hook("response", end_stream)
    return sign(request)


@schemathesis.hook
def filter_case(context, case):
    """Without its keyword, a watch is a valid ReadIndex. A header that HTTP forbids reaches no call."""
    if not all(str(value).isascii() and str(value).isprintable() for value in (case.headers or {}).values()):
        return False
    return case.operation.definition.raw["operationId"] != "Watch" or "watch" in (case.query or {})


@schemathesis.hook
def before_call(context, case, kwargs):
    kwargs["auth"] = authenticate
    if "{bucket}" in case.path:
        case.path_parameters["bucket"] = os.environ["K2V_BUCKET"]
    if case.path.endswith("?revoke"):
        # Its rate is limited, and a 429 would hide the answer to the body.
        time.sleep(0.1)
    wait = case.body.get("wait") if isinstance(case.body, dict) else None
    if type(wait) in (int, float) and 0 < wait <= 600:
        case.body["wait"] = 0.01
    # Schemathesis may reuse a token or a marker of an earlier response, and the poll would then wait for minutes.
    for fields in case.query, case.body:
        if isinstance(fields, dict) and (fields.get("causality_token") or fields.get("seenMarker")):
            timeout = fields.get("timeout")
            if timeout is None or (type(timeout) is int and 1 < timeout < 2**64):
                fields["timeout"] = 1


@schemathesis.hook
def after_call(context, case, response):
    if response.status_code < 300 and case.method == case.operation.method.upper():
        without_success.discard(case.operation.definition.raw["operationId"])


@schemathesis.check
def error_code_conformance(context, response, case):
    described = description["components"]["responses"].get(f"Error{response.status_code}")
    if described and response.content:
        code = response.json()["code"]
        assert code in described["x-codes"], f"{code} is not described"
        assert response.status_code != 403, "the signature was refused"


def forbid_further_fields():
    """Clients must expect new fields in responses, but this node must send only those that it describes."""
    for name, schema in description["components"]["schemas"].items():
        if not name.endswith(("Query", "Write")):
            schema["additionalProperties"] = False


forbid_further_fields()
Path("strict.json").write_text(json.dumps(description))
# A 501 refuses a header, and is no failure of the server.
Path("fuzz.toml").write_text('[checks.not_a_server_error]\nexpected-statuses = ["2xx", "3xx", "4xx", "501"]\n')
try:
    command(
        ["--config-file", "fuzz.toml", "run", "strict.json", "--url", os.environ["K2V_ENDPOINT"]]
        + ["--seed", SEED, "--max-examples", EXAMPLES, "--generation-database", "none", "--request-timeout", "30"]
        + ["--phases", "examples,coverage,fuzzing", "--checks", ",".join(CHECKS), "--suppress-health-check", "all"]
        + ["--generation-with-security-parameters", "false", "--no-color"]
    )
except SystemExit as end:
    if end.code:
        raise
assert not without_success, f"no request succeeded: {without_success}"
