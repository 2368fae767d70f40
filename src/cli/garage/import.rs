//! `troupe garage import`: prints a plan, asks for confirmation, imports keys and buckets, copies
//! the items, and reports whether applications can switch to Troupe.
//!
//! The import only reads from Garage, using Garage's admin token and existing access keys. An
//! interrupted import therefore leaves nothing behind in Garage.

use super::GarageArgs;
use super::items::{ItemsArgs, ItemsImport, ItemsReport, Pass};
use super::temporary_key::TemporaryKey;
use crate::client::Client;
use crate::error::{CliError, ImportError};
use crate::limits::{GARAGE_INDEX_CHECKS_MAX, IMPORT_CHECK_INTERVAL};
use crate::report::{Report, confirm, note};
use clap::Args;
use k2v_copy::Difference;
use serde_json::json;
use troupe_garage::{GarageAdmin, GarageS3, SettingsImport, SyncReport};

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    garage: GarageArgs,
    /// The S3 API of Garage, such as `http://garage:3900`; used to read CORS rules from Garage
    /// versions before 2.3
    #[arg(long, value_name = "URL")]
    garage_s3: Option<String>,
    #[command(flatten)]
    items: ItemsArgs,
    /// Import only keys, buckets, aliases, grants and CORS rules
    #[arg(long)]
    no_items: bool,
    /// Print the plan, and import nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

const ONLY_PLANNED: &str = "This was the plan. Nothing was imported.";
const SWITCH: &str = "Verified: Troupe has every write of Garage. Switch the applications to Troupe now.\n\
    If one could still write to Garage during this import, import once more after the switch.";

pub(super) async fn run_import(client: &Client, args: ImportArgs) -> Result<Report, CliError> {
    let key = TemporaryKey::new(client, &args.garage.garage_admin);
    let report = tokio::select! {
        report = import(client, &key, &args) => report,
        never = key.keep_alive() => match never {},
    };
    if let Err(error) = key.delete().await {
        note!("The import's key in Troupe was not deleted, and will expire: {error}");
    }
    report
}

async fn import(
    client: &Client,
    key: &TemporaryKey<'_>,
    args: &ImportArgs,
) -> Result<Report, CliError> {
    let garage = args.garage.connect()?;
    let s3 = args
        .garage_s3
        .as_ref()
        .map(|url| GarageS3::new(url, &args.items.garage_region))
        .transpose()?;
    let settings = SettingsImport {
        garage: &garage,
        s3: s3.as_ref(),
        troupe: client,
    };

    let (state, changes) = settings.plan().await?;
    if state.buckets.is_empty() {
        return Err(ImportError::NoBuckets.into());
    }
    if args.no_items {
        return import_settings(&settings, changes, args).await;
    }

    let items = ItemsImport::connect(&args.items, &garage, client, key).await?;
    let is_indexed = await_index(&garage).await?;
    let pass = if args.dry_run {
        Pass::DryRun
    } else {
        Pass::Plan
    };
    let plan = items.run(&state, &changes.buckets, pass).await?;

    // Once applications have switched to Troupe, a clean-up in Garage must not delete Troupe's
    // items, and a permission that is still in Garage must not undo a revocation in Troupe.
    let undone = match items.late_deletions(&plan) {
        Some(deletions @ 1..) if !args.items.options.delete => {
            Some(ImportError::LateDeletions(deletions))
        }
        Some(_) if changes.widens_access => Some(ImportError::LateGrants),
        Some(_) | None => None,
    };
    if undone.is_some() {
        return Ok(report(&changes, &plan, undone, ""));
    }

    if args.dry_run {
        let failure = has_refusals(&changes, &plan)
            .then_some(ImportError::Refused)
            .or(undecided(&plan));
        return Ok(report(&changes, &plan, failure, ONLY_PLANNED));
    }
    if !args.items.options.skip_errors && has_refusals(&changes, &plan) {
        return Ok(report(&changes, &plan, Some(ImportError::NotBegun), ""));
    }

    if !changes.changes.is_empty() || plan.total() > 0 {
        note!("The plan:\n{changes}\n{plan}\n");
        confirm(args.yes, "Import this?")?;
        key.renew().await?;
    }

    let (state, changes) = settings.apply().await?;
    let copied = items.run(&state, &changes.buckets, Pass::Copy).await?;
    key.delete_abandoned().await?;

    let written_meanwhile = copied
        .total()
        .saturating_sub(plan.total())
        .max(copied.rest());
    let failure = undecided(&copied)
        .or((written_meanwhile > 0).then_some(ImportError::StillWritten(written_meanwhile)))
        .or((!is_indexed).then_some(ImportError::IndexLags));
    // Items that were written in Troupe show that applications have already switched.
    let has_switched =
        copied.count(|kind| matches!(kind, Difference::Newer | Difference::Conflict)) > 0;
    if failure.is_none() || has_switched {
        items.mark_switch(&copied)?;
    }
    let failure = failure.or(has_refusals(&changes, &copied).then_some(ImportError::Skipped));
    Ok(report(&changes, &copied, failure, SWITCH))
}

async fn import_settings(
    settings: &SettingsImport<'_>,
    mut changes: SyncReport,
    args: &ImportArgs,
) -> Result<Report, CliError> {
    let is_applied =
        !args.dry_run && (changes.refusals.is_empty() || args.items.options.skip_errors);
    if is_applied && !changes.changes.is_empty() {
        note!("The plan:\n{changes}\n");
        confirm(args.yes, "Import this?")?;
        changes = settings.apply().await?.1;
    }
    let text = if is_applied {
        changes.to_string()
    } else {
        format!("{changes}\n{ONLY_PLANNED}")
    };
    Ok(Report::new(&changes, text)
        .failing((!changes.refusals.is_empty()).then(|| ImportError::Refused.into())))
}

/// Polls until Garage's index has caught up and lists every partition. Returns `false` if the index
/// still lags after [`GARAGE_INDEX_CHECKS_MAX`] checks.
async fn await_index(garage: &GarageAdmin) -> Result<bool, CliError> {
    for _ in 0..GARAGE_INDEX_CHECKS_MAX {
        if garage.is_index_current().await? {
            return Ok(true);
        }
        tokio::time::sleep(IMPORT_CHECK_INTERVAL).await;
    }
    Ok(false)
}

fn has_refusals(settings: &SyncReport, items: &ItemsReport) -> bool {
    !settings.refusals.is_empty()
        || !items.unreadable.is_empty()
        || items.count(|kind| matches!(kind, Difference::Refused(_))) > 0
}

/// Returns an error with the number of differing items that need the operator's decision, or `None`
/// if there are none. Items that are newer in Troupe are expected after the switch and are not
/// counted, nor are items that cannot be imported.
fn undecided(items: &ItemsReport) -> Option<ImportError> {
    let count = items.count(|kind| !matches!(kind, Difference::Newer | Difference::Refused(_)));
    (count > 0).then_some(ImportError::Differs(count))
}

fn report(
    settings: &SyncReport,
    items: &ItemsReport,
    failure: Option<ImportError>,
    success: &str,
) -> Report {
    let text = format!(
        "{settings}\n{items}\n{}",
        if failure.is_none() { success } else { "" }
    );
    let mut answer = json!(settings);
    answer["items"] = items.to_json();
    Report::new(&answer, text.trim_end()).failing(failure.map(CliError::from))
}
