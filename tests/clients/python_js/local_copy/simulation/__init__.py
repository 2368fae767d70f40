"""A simulated environment with virtual time, in which the scenarios are deterministic and fast enough for CI.

Both `LocalCopy` implementations and their client libraries run unchanged. Only the layers below them are replaced:

* `clock` provides the time, and runs Python's threads and event loops one at a time.
* `model` is the server, and `network` is the link to it. Long CI runs the same scenarios against real nodes.
* `python_device` is a Python process. `browser_device` is a tab, which browser.js and indexed-db.js emulate in Node.js.
"""
