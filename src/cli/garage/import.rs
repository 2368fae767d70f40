use super::GarageArgs;
use crate::cli::client::Client;
use crate::cli::confirm::confirm;
use crate::cli::error::CliError;
use crate::cli::report::Report;
use clap::Args;
use troupe_garage::{GarageS3, SettingsImport};

#[derive(Debug, Args)]
pub(in crate::cli) struct ImportArgs {
    #[command(flatten)]
    garage: GarageArgs,
    /// The S3 API of Garage, such as `http://garage:3900`; before Garage 2.3, CORS rules are read there
    #[arg(long, value_name = "URL")]
    garage_s3: Option<String>,
    /// `s3_region` of Garage's configuration
    #[arg(long, value_name = "REGION", default_value = "garage")]
    garage_region: String,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(client: &Client, args: ImportArgs) -> Result<Report, CliError> {
    let garage = args.garage.connect()?;
    let s3 = args.garage_s3.map(|url| GarageS3::new(&url, &args.garage_region)).transpose()?;
    let settings = SettingsImport { garage: &garage, s3: s3.as_ref(), troupe: client };
    let (_, mut report) = settings.plan().await?;
    if !args.dry_run && !report.changes.is_empty() {
        eprintln!("{report}");
        confirm(args.yes, "Import this?")?;
        (_, report) = settings.apply().await?;
    }
    let failure = (!report.refusals.is_empty()).then_some(CliError::NotAllImported);
    Ok(Report::new(&report, report.to_string()).failing(failure))
}
