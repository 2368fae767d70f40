"""A partition's copy in SQLite. docs/design/local-copies.md explains the rules, which JavaScript's copy shares.

* `local_copy` and `status` are what an application uses.
* `record` has the rules for one item, and `receipt` those for the device's own item. Neither does any I/O.
* `disk` is the file, `step` one transaction on it, and `state` what it holds beside the items.
* `stored` lists and erases the files of a user.
* `syncer` is the thread. It runs a `receiver` and a `sender` side by side, which share a `session`.
* `planner` chooses the items of a batch, and `batches` records what becomes of it.
* `shared_stream` watches for all idle copies of a bucket, and `remote` has the other requests.
"""
