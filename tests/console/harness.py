"""Starts real nodes for the tests of the console. TROUPE_TEST_BINARY is the path of the `troupe` binary."""

import base64
import hashlib
import hmac
import html
import http.client
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse

sys.path.append(str(pathlib.Path(__file__).parents[1] / "clients/python_js"))
from launcher import configure, launch

PROGRAM = os.environ["TROUPE_TEST_BINARY"]
TIMEOUT_S = 90

# Keys and values that try to become markup, to reorder the page, or to change on their way through a form.
HOSTILE_KEYS = ["<img src=x onerror=alert(1)>", "مرحبا بالعالم", "invoice\u202efdp.exe", "a\r\nb\0\x1b[31m", " padded ", "..", "'\"$(x)&=#%41+"]
HOSTILE_VALUE = b"</pre></textarea><script>alert(1)</script>"
HOSTILE_FIELDS = ["<img src=x onerror=alert(1)>", '"><script>alert(1)</script>', "__proto__", "constructor", "a\u202eb", "", " Size", "a\0\n"]


def until(condition, what):
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)
    return result


def page_path(path, **query):
    return f"/console{path}" + (f"?{urllib.parse.urlencode(query)}" if query else "")


class Answer:
    def __init__(self, connection, method, path, body=None, headers=None):
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        self.status, self.headers, self.body = response.status, response.headers, response.read()
        self.text = self.body.decode(errors="replace")
        connection.close()

    def field(self, name):
        """The value of the first input with this name."""
        return html.unescape(re.search(rf'name="{name}" value="([^"]*)"', self.text)[1])

    def link(self, label):
        """The target of the first link with this text."""
        found = re.search(rf'href="([^"]*)">{label}</a>', self.text)
        return found and html.unescape(found[1])


def connect(origin):
    return http.client.HTTPConnection(origin.removeprefix("http://"), timeout=TIMEOUT_S)


class Node:
    """`troupe dev`, or a server without a layout. `cleanup` registers what stops it."""

    def __init__(self, cleanup, is_dev=True, **variables):
        folder = tempfile.TemporaryDirectory()
        cleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)
        self.config, self.log = self.folder / "troupe.toml", self.folder / "log"
        anywhere = "127.0.0.1:0"
        if is_dev:
            arguments = ["dev", "--dir", folder.name, "--k2v-addr", anywhere, "--admin-addr", anywhere, "--rpc-addr", anywhere]
        else:
            configure(self.config, self.folder, replicas=3, more=f'admin.api_bind_addr = "{anywhere}"')
            arguments = ["-c", self.config, "server"]
        self.process = launch([PROGRAM, *arguments], self.log, os.environ | variables, cleanup)
        self.k2v_origin, self.rpc_addr = self.logged(r"K2V API on (\S+), RPC on (\S+)").groups()
        self.origin = self.admin("CreateConsoleLink", {})["origin"]
        self.id = next(iter(self.admin("GetNodeInfo")["success"]))
        if is_dev:
            self.key = self.logged(r"AWS_ACCESS_KEY_ID=(\w+)\nexport AWS_SECRET_ACCESS_KEY=(\w+)").groups()

    def logged(self, pattern):
        def found():
            assert self.process.poll() is None, self.log.read_text()
            return re.search(pattern, self.log.read_text())

        return until(found, pattern)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def command(self, *arguments):
        return subprocess.run([PROGRAM, "-c", self.config, *arguments], check=True, text=True, stdout=subprocess.PIPE).stdout.strip()

    def admin(self, call, body=None, **query):
        connection = http.client.HTTPConnection("node")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect(str(self.folder / "admin.sock"))
        path = f"/{'troupe/v1' if call == 'CreateConsoleLink' else 'v2'}/{call}?{urllib.parse.urlencode(query)}"
        answer = Answer(connection, "GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        assert answer.status == 200, answer.text
        return json.loads(answer.body)

    def bucket(self, name):
        """Creates a bucket that `self.key` may use, and returns its id."""
        bucket = self.admin("CreateBucket", {"globalAlias": name})["id"]
        self.admin("AllowBucketKey", {"bucketId": bucket, "accessKeyId": self.key[0], "permissions": {"read": True, "write": True}})
        return bucket

    def k2v(self, method, bucket, body, /, key=None, **user):
        """A signed call on a bucket. With `user`, it uses temporary credentials that may read, and have these fields in their policy."""
        key_id, secret = key or self.key
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self.k2v_origin, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
        if user:
            policy = json.dumps({"expires": int(time.time()) + 3600, "bucket": bucket, "read": True} | user)
            token = headers["x-amz-security-token"] = base64.urlsafe_b64encode(policy.encode()).decode().rstrip("=")
            secret = hmac.digest(secret.encode(), f"troupe-delegation-v1\n{token}".encode(), "sha256").hex()
        names, scope = ";".join(headers), f"{now[:8]}/garage/k2v/aws4_request"
        request = "\n".join([method, f"/{bucket}", "", *(f"{name}:{value}" for name, value in headers.items()), "", names, "UNSIGNED-PAYLOAD"])
        signature = f"AWS4{secret}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return Answer(connect(self.k2v_origin), method, f"/{bucket}", json.dumps(body), headers)

    def put(self, bucket, items, **fields):
        """Writes `(pk, sk, value)`, without tokens unless `fields` has one."""
        encode = lambda value: None if value is None else base64.b64encode(value).decode()
        answer = self.k2v("POST", bucket, [{"pk": pk, "sk": sk, "v": encode(value), **fields} for pk, sk, value in items])
        assert answer.status == 204, answer.text

    def item(self, bucket, pk, sk):
        """The item as ReadBatch lists it, with `values` decoded and sorted."""
        answer = self.k2v("SEARCH", bucket, [{"partitionKey": pk, "start": sk, "singleItem": True, "tombstones": True, "etags": True}])
        (item,) = json.loads(answer.body)[0]["items"]
        return {**item, "values": sorted(base64.b64decode(value) for value in item["v"] if value is not None)}

    def link(self):
        return self.origin + self.admin("CreateConsoleLink", {})["path"]

    def token(self, *scope):
        return self.admin("CreateAdminToken", {"name": "test", "scope": scope})["secretToken"]


def connected_nodes(cleanup, count):
    """Servers that know each other and have no layout."""
    nodes = [Node(cleanup, is_dev=False) for _ in range(count)]
    nodes[0].admin("ConnectClusterNodes", [f"{node.id}@{node.rpc_addr}" for node in nodes[1:]])
    for node in nodes:
        until(lambda: node.admin("GetClusterHealth")["connectedNodes"] == count, "the nodes connect")
    return nodes


class Session:
    """A browser that is only an HTTP client with a cookie."""

    def __init__(self, node, token=None, link=None):
        self.origin, self.cookie = node.origin, ""
        form = {"token": token} if token else {"code": (link or node.link()).split("code=")[1]}
        self.login = self.send("/console/login", form)
        self.cookie = self.login.headers.get("set-cookie", "").split(";")[0]

    def get(self, path, **headers):
        return Answer(connect(self.origin), "GET", path, None, {"cookie": self.cookie, **headers})

    def send(self, path, form, headers=None):
        return Answer(connect(self.origin), "POST", path, urllib.parse.urlencode(form), {"cookie": self.cookie, **(headers or {})})

    def form_token(self):
        return self.get("/console/nothing").field("form_token")

    def post(self, path, **form):
        return self.send(path, {"form_token": self.form_token(), **form})
