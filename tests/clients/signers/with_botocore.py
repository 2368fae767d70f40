"""Runs scenario.py with botocore, which signs the body but sends no payload hash header. Also tests presigned URLs."""

import base64
import functools
import hmac
import json
import os
import time
import urllib.error
import urllib.request

import scenario
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpsession import URLLib3Session

CREDENTIALS = Credentials(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
REGION = os.environ["AWS_REGION"]
SESSION = URLLib3Session()


def send(method, url, headers, body, credentials=CREDENTIALS):
    request = AWSRequest(method, url, headers=headers, data=body)
    SigV4Auth(credentials, "k2v", REGION).add_auth(request)
    assert "x-amz-content-sha256" not in request.headers, "botocore names no hash, which is the point of this scenario"
    answer = SESSION.send(request.prepare())
    return answer.status_code, dict(answer.headers), answer.content


def changed_on_the_way():
    """Another body under the same signature is refused, and nothing is stored."""
    partition = scenario.Partition(send, "botocore: changed")
    request = AWSRequest("PUT", partition.item("a"), headers={}, data=b"what was signed")
    SigV4Auth(CREDENTIALS, "k2v", REGION).add_auth(request)
    prepared = request.prepare()
    prepared.body = b"what is sent !!"
    answer = SESSION.send(prepared)
    scenario.check(answer.status_code, 403)
    partition.call("GET", partition.item("a"), expect=(404,))


def presigned(method, url, expires=60, credentials=CREDENTIALS):
    request = AWSRequest(method, url)
    SigV4QueryAuth(credentials, "k2v", REGION, expires=expires).add_auth(request)
    return request.url


def fetched(url):
    try:
        with urllib.request.urlopen(url) as answer:
            return answer.status, dict(answer.headers), answer.read()
    except urllib.error.HTTPError as error:
        return error.code, dict(error.headers), error.read()


def presigned_addresses():
    """An address that anybody may open, for a while, and for nothing else."""
    partition = scenario.Partition(send, "botocore: presigned & more")
    partition.put("a b", b"for everybody")
    address = presigned("GET", partition.item("a b"))
    status, headers, body = fetched(address)
    scenario.check((status, json.loads(body)), (200, [scenario.encoded(b"for everybody")]))
    assert scenario.TOKEN in {name.lower() for name in headers}
    scenario.check(fetched(address.replace("a%20b", "a%20c"))[0], 403)
    scenario.check(fetched(partition.item("a b"))[0], 403)
    scenario.check(fetched(presigned("GET", partition.item("a b"), expires=604_801))[0], 400)


def temporary_credentials():
    """Credentials that are derived here work under their prefix, in headers and in presigned addresses, and nowhere else."""
    policy = {"expires": int(time.time()) + 3600, "bucket": os.environ["K2V_BUCKET"], "prefix": "änn/", "read": True, "write": True}
    token = base64.urlsafe_b64encode(json.dumps(policy).encode()).decode().rstrip("=")
    secret = hmac.new(CREDENTIALS.secret_key.encode(), f"troupe-delegation-v1\n{token}".encode(), "sha256").hexdigest()
    credentials = Credentials(CREDENTIALS.access_key, secret, token)
    own, other = (scenario.Partition(functools.partial(send, credentials=credentials), pk) for pk in ["änn/notes", "bob/notes"])
    scenario.many_at_once(own)
    own.put("a", b"mine")
    other.put("a", b"not mine", expect=(403,))
    statuses = [fetched(presigned("GET", partition.item("a"), credentials=credentials))[0] for partition in [own, other]]
    scenario.check(statuses, [200, 403])


scenario.run(send, "botocore")
changed_on_the_way()
print("botocore: changed_on_the_way")
presigned_addresses()
print("botocore: presigned_addresses")
temporary_credentials()
print("botocore: temporary_credentials")
