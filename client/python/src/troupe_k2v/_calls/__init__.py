"""Executes API calls: chooses the endpoint, signs the request, classifies failures, and retries when that is safe.

A *call* is one logical request, and an *attempt* is one try at sending it. A *probe* is an empty read that tests
whether an endpoint responds. Each module imports only modules that follow it in this list.

* `caller`: the retry loop, which is the entry point for the rest of the client.
* `failover`: chooses the endpoint, and probes the endpoints.
* `exchange`: sends one request and checks its response.
* `signer`: turns a call into a signed request.
* `attempts`: the deadline and the retry decisions of one call.
* `backoff`: the delays between retries.
* `failures`: converts error responses and broken connections to `K2VError`.
* `clock`: estimates the nodes' time.
* `endpoint` and `call`: describe a node, a request and its response.
"""
