"""A world for the scenarios in which time is virtual, so that all of them fit into the gate and never vary.

Both copies run unchanged, with the clients beneath them. What is replaced lies below these:

* `clock` has the time, and runs Python's threads and event loops one at a time.
* `model` is the store, and `network` the link to it. The long tier runs the same scenarios against real nodes.
* `python_device` is a Python process. `browser_device` is a tab, which browser.js and indexed-db.js imitate in Node.js.
"""
