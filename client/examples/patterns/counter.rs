use k2v_client::Error;

use crate::Racer;

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let counters = me.bucket.partition("counters");
    let number: u64 = counters.update_json("invoices", |last| last.unwrap_or(0) + 1).await?;
    me.report(format!("drew {number}"));
    Ok(())
}
