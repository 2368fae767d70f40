//! `troupe console`: prints a link that signs a browser in to the web console.

use super::client::Client;
use super::error::CliError;
use super::report::Report;
use clap::Args;
use troupe_admin::api;
use troupe_admin::model::CreateConsoleLinkResponse;

#[derive(Debug, Args)]
pub(super) struct ConsoleArgs {
    /// The URL at which the browser reaches this node's admin port, such as `https://node1:3903`
    /// [default: --endpoint, or `admin.public_endpoint`, or else the port's own address]
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

pub(super) async fn run(client: &Client, args: ConsoleArgs) -> Result<Report, CliError> {
    let (url, link) = link(client, args.url).await?;
    let minutes = link.expires_in_secs / 60;
    let text = format!(
        "Open this link in a browser. It works once, within {minutes} minutes:\n\n    {url}"
    );
    Ok(Report::new(&link, text).short(url))
}

/// Creates a sign-in link for the web console, and returns its full URL and the node's response.
/// The URL begins with `url` if given, otherwise with the client's endpoint or the origin that the
/// node reports.
pub(super) async fn link(
    client: &Client,
    url: Option<String>,
) -> Result<(String, CreateConsoleLinkResponse), CliError> {
    let link = client.post(api::CreateConsoleLink, &[], &()).await?;
    let origin = url
        .or_else(|| client.endpoint().map(ToString::to_string))
        .or_else(|| link.origin.clone());
    Ok((
        format!(
            "{}{}",
            origin.unwrap_or_default().trim_end_matches('/'),
            link.path
        ),
        link,
    ))
}
