use super::client::Client;
use super::confirm::confirm;
use super::error::CliError;
use super::report::Report;
use serde_json::json;

/// Deletes the expired keys or tokens one by one with `call`.
pub(super) async fn delete_all(
    client: &Client,
    what: &str,
    call: &str,
    ids: Vec<String>,
    yes: bool,
) -> Result<Report, CliError> {
    if ids.is_empty() {
        return Ok(Report::new(&ids, format!("No {what} has expired.")));
    }
    let list = ids.join("\n");
    confirm(
        yes,
        &format!(
            "These have expired:\n{list}\nAn expiration can be changed with `set --expires-in`; a deletion cannot be undone. Delete them?"
        ),
    )?;
    for id in &ids {
        client.post::<()>(call, &[("id", id)], &json!({})).await?;
    }
    Ok(Report::new(&ids, format!("Deleted:\n{list}")).short(list))
}
