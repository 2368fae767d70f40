use k2v_client::{BatchInsert, Bucket, Error, Value, to_json};

use crate::Racer;

/// Gives a user an address, and returns false if another user has it. `email/ADDRESS` finds the user.
async fn set_email(bucket: &Bucket, user: &str, email: &str) -> Result<bool, Error> {
    let (users, user_key, email_key) =
        (bucket.partition("users"), format!("user/{user}"), format!("email/{email}"));
    loop {
        if let Some(owner) = users.get(&email_key).await?.json::<String>()? {
            return Ok(owner == user);
        }
        let record = users.get(&user_key).await?;
        let mut writes = vec![
            BatchInsert::new("users", &user_key, to_json(email)?).if_match(record.etag()?),
            BatchInsert::new("users", &email_key, to_json(user)?).if_absent(),
        ];
        if let Some(old) = record.json::<String>()?.filter(|old| old != email) {
            // If the old entry was removed by hand, a condition on it must not fail for ever.
            let (old_key, owner) = (format!("email/{old}"), to_json(user)?);
            let entry = users.get(&old_key).await?;
            if entry.value()? == Some(&owner) {
                writes.push(BatchInsert::new("users", old_key, Value::Tombstone).if_match(entry.etag()?));
            }
        }
        match bucket.write_batch(&writes).await {
            Ok(_) => return Ok(true),
            Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => {}
            Err(error) => return Err(error),
        }
    }
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    // Few users and few addresses, so that processes collide.
    let (user, email) = (rand::random_range(0..3), rand::random_range(0..6));
    let is_set = set_email(me.bucket, &user.to_string(), &format!("{email}@example.org")).await?;
    me.report(if is_set { "set" } else { "taken" });
    Ok(())
}
