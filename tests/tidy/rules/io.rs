//! Checks that cores do no I/O: in `actors/`, only files whose names mark them as shells may do
//! I/O.

use crate::source::Source;

/// Names of the files and folders that may do IO.
const SHELLS: &[&str] = &[
    "/actor.rs",
    "/clock.rs",
    "/platform.rs",
    "/store/lmdb/",
    "/transactions/shell/",
    "/transport/tcp/",
];

/// Beyond the design's list: path and why.
const ADDITIONS: &[(&str, &str)] = &[
    (
        "actors/store/journal/disk.rs",
        "the journal's file, which needs no more of a shell than this",
    ),
    (
        "actors/store/integrity/lost_files.rs",
        "looks for the files of the store",
    ),
    (
        "actors/store/salvage/folders.rs",
        "the folders of a salvage",
    ),
    (
        "actors/integrity/page_check.rs",
        "paces the check of all pages",
    ),
    (
        "actors/store/integrity/shutdown_marker.rs",
        "the file that proves a clean close",
    ),
    (
        "actors/store/journalled/folders.rs",
        "the folder of the store",
    ),
    (
        "actors/integrity/checksums.rs",
        "reads the files of a snapshot",
    ),
    (
        "actors/integrity/store_identity.rs",
        "the file that tells a copy of the store from the original",
    ),
    (
        "actors/integrity/repair.rs",
        "the file with the progress of a repair",
    ),
    (
        "actors/shard/batch_sender.rs",
        "what the shells of a thread's shards send together",
    ),
    (
        "actors/anti_entropy/pace.rs",
        "the rests between the actor's reads and merges",
    ),
    (
        "actors/garbage_collection/expiries/mod.rs",
        "the tasks that delete expired values, on the thread that it is given",
    ),
    (
        "actors/garbage_collection/tombstones/mod.rs",
        "the task that collects tombstones, on the same thread",
    ),
    (
        "actors/base/blocking.rs",
        "threads for what would hold up those of the actors",
    ),
    (
        "actors/engine/last_time.rs",
        "the file with the time of the last run",
    ),
    ("actors/store/readers.rs", "threads that wait for the disk"),
    (
        "actors/base/machine.rs",
        "the limits of the process's control groups",
    ),
    ("actors/base/job.rs", "the pauses of background jobs"),
    (
        "actors/base/whole_file.rs",
        "small files, replaced as a whole, for several shells",
    ),
];

const IO: &[&str] = &[
    "std::fs",
    "TcpListener",
    "TcpStream",
    "ToSocketAddrs",
    "UdpSocket",
    "UnixListener",
    "UnixStream",
    "std::os",
    "std::process",
    "std::thread",
    "std::env",
    "SystemTime::now",
    "Instant::now",
    "tokio::fs",
    "tokio::net",
    "tokio::process",
    "tokio::spawn",
    "heed",
    "rand::rng",
    "rand::random",
    "getrandom",
];

/// Where actors are named beside `actor.rs`: what the rest of the node holds of them, and the
/// messages between them.
const ACTORS_NAMED: &[&str] = &["/handle.rs", "/mod.rs", "/lib.rs"];

const ACTORS: &[&str] = &["actix", "actix_rt"];

pub(crate) fn rule(source: &Source) -> Vec<String> {
    let is_core = source.path.starts_with("actors/") && source.is_rust() && !source.is_test();
    if is_core
        && source.path.ends_with("/actor.rs")
        && !source.production_code().contains("impl Actor for")
    {
        return vec![format!(
            "{}: a file of this name holds an actix actor: call it `shell.rs`",
            source.path
        )];
    }
    if !is_core || is_shell(&source.path) {
        return Vec::new();
    }
    let code = spelled_out(source.production_code());
    let complaint = "a core does no IO: move it to a shell (`actor.rs`, `clock.rs`, `store/lmdb/`)";
    let may_name_actors = ACTORS_NAMED.iter().any(|name| source.path.ends_with(name));
    let actors = ACTORS.iter().filter(|_| !may_name_actors);
    IO.iter()
        .chain(actors)
        .flat_map(|needle| source.complaints_at(&code, needle, complaint))
        .collect()
}

fn is_shell(path: &str) -> bool {
    SHELLS.iter().any(|shell| {
        if shell.ends_with('/') {
            path.contains(shell)
        } else {
            path.ends_with(shell)
        }
    }) || ADDITIONS.iter().any(|(addition, _)| path == *addition)
}

/// Appends `std::x` for every `x` of `use std::{x, …}`.
fn spelled_out(code: &str) -> String {
    let mut spelled_out = code.to_owned();
    for root in ["std", "tokio"] {
        for group in code.split(&format!("use {root}::{{")).skip(1) {
            let names = group.split(';').next().unwrap_or_default();
            let names = names.split(|c: char| !c.is_alphanumeric() && c != '_');
            spelled_out.extend(
                names
                    .filter(|name| !name.is_empty())
                    .map(|name| format!(" {root}::{name}")),
            );
        }
    }
    spelled_out
}

#[test]
fn io_in_a_core_is_found() {
    use crate::check;
    check(rule, "actors/shard/core.rs", "use std::fs;", 1);
    check(
        rule,
        "actors/shard/core.rs",
        "use std::{collections::BTreeMap, fs, net::IpAddr};",
        1,
    );
    check(
        rule,
        "actors/store/memory.rs",
        "let now = std::time::Instant::now();",
        1,
    );
    check(
        rule,
        "actors/store/memory.rs",
        "fn f(env: &heed::Env) { std::thread::sleep(x) }",
        2,
    );
    check(rule, "actors/shard/core.rs", "use actix::Addr;", 1);
    check(rule, "actors/shard/reactor.rs", "use std::fs;", 1);
    check(rule, "actors/store/clocks.rs", "SystemTime::now()", 1);
}

#[test]
fn a_file_named_for_an_actor_without_one_is_found() {
    crate::check(rule, "actors/shard/actor.rs", "pub async fn run() {}", 1);
}

#[test]
fn io_in_a_shell_and_words_about_io_are_not_found() {
    use crate::check;
    check(
        rule,
        "actors/shard/actor.rs",
        "use actix::Actor; impl Actor for A {} std::thread::spawn(f)",
        0,
    );
    check(rule, "actors/shard/handle/mod.rs", "use actix::Addr;", 0);
    check(
        rule,
        "actors/store/lmdb/mod.rs",
        "use heed::Env; use std::fs;",
        0,
    );
    check(
        rule,
        "actors/store/lmdb/tree/mod.rs",
        "use heed::Env; use std::fs;",
        0,
    );
    check(
        rule,
        "actors/shard/core.rs",
        "// std::fs\n//! heed\nuse std::time::Instant;",
        0,
    );
    check(
        rule,
        "actors/shard/core.rs",
        "#[cfg(test)]\nmod tests { use std::fs; }",
        0,
    );
    check(rule, "src/cli/main.rs", "use std::fs;", 0);
}
