use k2v_client::{Error, Partition, to_json};

use crate::Racer;

/// Tries to register `name` for `account`, and returns the account that owns it. It can be repeated after any error.
async fn register(names: &Partition, name: &str, account: &str) -> Result<String, Error> {
    loop {
        match names.create(name, to_json(account)?).await {
            Ok(_) => return Ok(account.to_owned()),
            Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => {}
            Err(error) => return Err(error),
        }
        // The value names its writer, so a read settles an unknown outcome.
        if let Some(owner) = names.get(name).await?.json()? {
            return Ok(owner);
        }
    }
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let owner = register(&me.bucket.partition("names"), &format!("name-{}", me.round), me.name).await?;
    me.report(format!("owner {owner}"));
    Ok(())
}
