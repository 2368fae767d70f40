"""Runs scenario.py with requests-aws4auth, which does not sign the header with the causality token."""

import os

import requests
import scenario
from requests_aws4auth import AWS4Auth

AUTH = AWS4Auth(
    os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], os.environ["AWS_REGION"], "k2v"
)
SESSION = requests.Session()


def send(method, url, headers, body):
    answer = SESSION.request(method, url, headers=headers, data=body, auth=AUTH)
    signed = answer.request.headers["Authorization"]
    assert scenario.TOKEN not in signed, "it signs no token, which is the point of this scenario"
    return answer.status_code, dict(answer.headers), answer.content


scenario.run(send, "requests-aws4auth")

# It leaves a condition out too, unless `include_hdrs` names it.
target, condition = scenario.url("requests-aws4auth", sort_key="name"), {"if-none-match": "*"}
scenario.check(send("PUT", target, condition, b"x")[0], 400)
AUTH.include_hdrs = {"host", "content-type", "x-amz-*", "if-match", "if-none-match"}
scenario.check([send("PUT", target, condition, b"x")[0] for _ in range(2)], [204, 412])
print("requests-aws4auth: conditions")
