"""`LocalCopy`: an offline copy of a partition or a prefix in SQLite, which syncs with the server.

All rules of the sync are in the Rust crate client/local_copy, and client/local-copies.md explains them. This package
checks arguments, and supplies the crate's *engine* with threads, a clock and requests.

* `local_copy`, `partition`, `index`, `feed`, `key_ring`, `items` and `status`: the public API.
* `functions`: adapts the application's functions to the engine.
* `driver`: the threads that run an engine.
* `transport`: sends an engine's requests through the application's `Bucket`.
* `process`: loads the native module, and protects it from a fork, an exit and a second SQLite library.
"""
