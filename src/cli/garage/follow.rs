use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::report::Report;
use std::io::{self, Write};
use troupe_garage::{FollowerStatus, GarageAdmin, GarageFollower};
use troupe_node::StopSignals;

/// A wrong address or token ends the command at its start. Later failures are printed, and it keeps trying.
pub(super) async fn run(client: &Client, garage: &GarageAdmin, is_quiet: bool) -> Result<Report, CliError> {
    let follower = GarageFollower::new(garage, client);
    follower.check().await?;
    let (mut signals, mut shown) = (StopSignals::listen()?, None);
    // A closed pipe must not end the following.
    let print = |line: &str| _ = writeln!(io::stderr(), "{:.0} {line}", jiff::Timestamp::now());
    let on_round = |changes: &[String], status: &FollowerStatus| {
        changes.iter().filter(|_| !is_quiet).for_each(|change| print(change));
        if shown.replace(status.problem.clone()).as_ref() != Some(&status.problem) {
            match &status.problem {
                Some(problem) => print(&format!("warning: {problem}")),
                None if is_quiet => {}
                None => print("following Garage"),
            }
        }
    };
    follower.run(signals.wait(), on_round).await;
    Ok(Report::done("Stopped following. Keys and buckets stay as they are now.".to_owned()))
}
