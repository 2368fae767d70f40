//! Users with temporary credentials, who are signed out now and then.

use super::{Client, Served};
use crate::run::Promise;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::CUT_OFF_AFTER_MS;
use troupe_control::{KeyId, Revocation};
use troupe_test_engines::BUCKET;

pub(crate) const KEY: KeyId = KeyId::from_random([7; 12]);
pub(super) const USERS: [&str; 2] = ["ann/", "bob/"];

#[derive(Default)]
pub(super) struct Users(Vec<SignOut>);

struct SignOut {
    user: &'static str,
    up_to_ms: u64,
    acknowledged_ms: u64,
}

pub(super) async fn sign_out(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let user = run.pick(&USERS);
    let up_to_ms = engine.replicas.time().now().current()?.0;
    let revocation = Revocation {
        key: KEY,
        prefix: PartitionKey::new(user).ok(),
        bucket: BUCKET,
        aliases: [].into(),
        date: engine.control.snapshot().clock_corrections.date(up_to_ms),
    };
    engine.replicas.revoke(revocation, None).await?;

    run.note(format_args!("signs {user} out"));
    run.oracles.users.borrow_mut().0.push(SignOut {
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
        .revocations(KEY, PartitionKey::new(user).ok())
        .await;
    let is_revoked = |issued_ms: u64| known.any(|it| issued_ms <= it.date.unix_ms);
    is_revoked(u64::MAX)?;

    let users = run.oracles.users.borrow();
    let binds =
        |it: &&SignOut| it.user == user && it.acknowledged_ms + CUT_OFF_AFTER_MS < run.now_ms();
    if let Some(issued_ms) = users.0.iter().filter(binds).map(|it| it.up_to_ms).max()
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
