"""Signs the requests of httpx and of requests with the credentials in the environment."""

import hashlib
import hmac
import os
import re
import time
from urllib.parse import parse_qsl, quote, urlsplit

BLANKS = " \t"


def sign(request):
    """Adds the headers of AWS Signature Version 4. Pass this function as `auth`."""
    url = urlsplit(str(request.url))
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = [date[:8], os.environ["AWS_REGION"], "k2v", "aws4_request"]
    pairs = parse_qsl(url.query, keep_blank_values=True, encoding="latin-1")
    pairs = sorted(tuple(quote(part, safe="", encoding="latin-1") for part in pair) for pair in pairs)
    query = "&".join(f"{name}={value}" for name, value in pairs)
    conditions = {name: request.headers[name] for name in ["if-match", "if-none-match"] if name in request.headers}
    signed = {"host": url.netloc, **conditions, "x-amz-date": date}
    headers = "".join(f"{name}:{re.sub(' +', ' ', value.strip(BLANKS))}\n" for name, value in signed.items())
    body = request.read() if hasattr(request, "read") else request.body or b""
    body_hash = hashlib.sha256(body.encode() if isinstance(body, str) else body).hexdigest()
    canonical = "\n".join([request.method, quote(url.path), query, headers, ";".join(signed), body_hash])
    digest = hashlib.sha256(canonical.encode("latin-1")).hexdigest()
    text = "\n".join(["AWS4-HMAC-SHA256", date, "/".join(scope), digest])
    key = ("AWS4" + os.environ["AWS_SECRET_ACCESS_KEY"]).encode()
    for part in [*scope, text]:
        key = hmac.digest(key, part.encode(), "sha256")
    credential = "/".join([os.environ["AWS_ACCESS_KEY_ID"], *scope])
    request.headers["x-amz-date"] = date
    request.headers["x-amz-content-sha256"] = body_hash
    request.headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={';'.join(signed)}, Signature={key.hex()}"
    )
    return request
