//! Users with temporary credentials, who are signed out now and then.

use super::{Client, Served};
use crate::plan::Scenario;
use crate::run::Promise;
use std::collections::BTreeMap;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::{CLOCK_JUMP_MS_MIN, CUT_OFF_AFTER_MS};
use troupe_control::{KeyId, Revocation, Subject, User};
use troupe_in_memory_cluster::BUCKET;

pub(crate) const KEY: KeyId = KeyId::from_random([7; 12]);
/// Their prefixes.
pub(super) const USERS: [&str; 2] = ["ann/", "bob/"];

#[derive(Default)]
pub(super) struct Users {
    sign_outs: Vec<SignOut>,
    /// The latest date that a backend on each machine has given to credentials.
    issued_ms: BTreeMap<usize, u64>,
}

struct SignOut {
    user: &'static str,
    up_to_ms: u64,
    acknowledged_ms: u64,
}

/// Only Bob has a subject. It is spelt like his prefix, so that both items are in one shard.
fn subject_of(user: &str) -> Option<Subject> {
    (user == "bob/").then(|| user.parse().expect("it is a valid subject"))
}

/// What a revocation of `user` names.
pub(super) fn named(user: &str) -> User {
    subject_of(user).map_or(User::of_prefix(PartitionKey::new(user).ok()), User::Subject)
}

pub(super) async fn sign_out(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let user = run.pick(&USERS);
    let up_to_ms = engine.replicas.time().now().for_revocations()?.0;

    // A node that crashes or loses its disk may forget its highest time.
    let issued_ms = run
        .oracles
        .users
        .borrow()
        .issued_ms
        .get(&client.machine)
        .copied();
    if run.plan.scenario == Scenario::Days && issued_ms > Some(up_to_ms + CLOCK_JUMP_MS_MIN) {
        run.fail(Promise::RevocationsHold, "a sign-out spares credentials");
    }

    let revocation = Revocation {
        key: KEY,
        user: named(user),
        bucket: BUCKET,
        aliases: [].into(),
        date: engine.control.snapshot().clock_corrections.date(up_to_ms),
    };
    let now = troupe_base::process::cluster_now();
    engine.replicas.revoke(revocation, now, None).await?;

    run.note(format_args!("signs {user} out"));
    run.oracles.users.borrow_mut().sign_outs.push(SignOut {
        user,
        up_to_ms,
        acknowledged_ms: run.now_ms(),
    });
    Ok(())
}

/// Asks what the gateway must know before it admits temporary credentials.
pub(super) async fn authenticate(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let user = run.pick(&USERS);
    let now = engine.replicas.time().now().current()?;
    let known = engine
        .replicas
        .revocations(KEY, PartitionKey::new(user).ok(), subject_of(user))
        .await;
    let is_revoked = |issued_ms: u64| known.any(|it| issued_ms <= it.date.unix_ms);
    is_revoked(u64::MAX)?;

    let mut users = run.oracles.users.borrow_mut();
    let issued_ms = users.issued_ms.entry(client.machine).or_default();
    *issued_ms = now.0.max(*issued_ms);

    let binds =
        |it: &&SignOut| it.user == user && it.acknowledged_ms + CUT_OFF_AFTER_MS < run.now_ms();
    if let Some(issued_ms) = users
        .sign_outs
        .iter()
        .filter(binds)
        .map(|it| it.up_to_ms)
        .max()
        && !is_revoked(issued_ms)?
    {
        run.fail(Promise::RevocationsHold, format_args!("{user} is admitted"));
    }

    let snapshot = engine.control.snapshot();
    let key = snapshot.key_by_id(KEY).ok_or("the access key is unknown")?;
    if snapshot.all_revoked_up_to_ms(key, now).is_some() && !run.plan.may_sign_out() {
        run.fail(Promise::NoLossIsInvented, "every user is signed out");
    }
    Ok(())
}
