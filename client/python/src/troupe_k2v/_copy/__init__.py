"""`LocalCopy`: an offline copy of a partition in SQLite, which syncs with the server.

client/local-copies.md explains the rules, which the JavaScript client shares. The main terms are:

* The *base* of an item is its last known state on the server, against which conflicts are merged.
* A *receipt* is a per-device item in the partition. Every batch updates it, so it shows which batch was applied last.
* A *history stamp* names a point in the server's commit history, so that the server can detect lost writes.
* An *instance* is one call of `LocalCopy.open`, and a *step* is one SQLite transaction.
* The *leader* is the one process that syncs a file.

The modules are:

* `local_copy`, `merge_base` and `status`: the public API.
* `seen`: what the application has read or written.
* `record` and `receipt`: the rules for one item and for the receipt. Neither does any I/O.
* `disk`, `step` and `state`: the SQLite file, one transaction on it, and the sync state stored with the items.
* `stored`: lists and erases a user's files.
* `syncer`: the background thread. It runs a `receiver` and a `sender` concurrently, which share a `session`.
* `planner` and `batches`: choose the items of a batch, and record its result.
* `groups`: keeps the edits of one `set_many` together.
* `history`: checkpoints and replaced values, for the recovery after the server has lost writes.
* `shared_stream`: one watch for all idle local copies of a bucket.
* `remote`: the other requests to the server.
"""
