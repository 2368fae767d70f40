//! `copy`: copies a bucket to another bucket, on the same server or a different server.

use crate::connection::{
    self, Connection, ConnectionOptions, Names, Secret, Setting, profile_names,
};
use crate::failure::Failure;
use crate::output::count;
use crate::session::Session;
use crate::terminal;
use clap::Args;
use k2v_copy::{Copier, CopyError, Location, Options, Progress, Report, Side, retry_policy};
use tokio::time::Instant;

/// Copy a bucket to another bucket, on the same or another server
///
/// The source is given as usual (options, profile, environment). The target is given by --to-…
/// options, a profile, K2V_TO_URL, or the variables K2V_TO_ENDPOINT, K2V_TO_REGION,
/// K2V_TO_ACCESS_KEY_ID, K2V_TO_SECRET_ACCESS_KEY, K2V_TO_SESSION_TOKEN and K2V_TO_BUCKET; omitted
/// settings default to the source's settings. Concurrent values, tombstones and expiry times are
/// preserved.
///
/// A copy can be repeated, also in the opposite direction. It transfers the writes and deletes made
/// at the source, and keeps the writes and deletes made at the target. To tell them apart, it needs
/// the records of earlier copies, which are kept in the --state directory. At the end, both buckets
/// are compared item by item. The exit code is 0 only if they are equal.
#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// The target's profile [env: K2V_TO_PROFILE]
    #[arg(long, value_name = "NAME", add = profile_names())]
    to_profile: Option<String>,
    /// The target's endpoint [env: K2V_TO_ENDPOINT]
    #[arg(long, value_name = "URL")]
    to_endpoint: Option<String>,
    /// The target's region [env: K2V_TO_REGION]
    #[arg(long, value_name = "NAME")]
    to_region: Option<String>,
    /// The id of the access key at the target [env: K2V_TO_ACCESS_KEY_ID]
    #[arg(long, value_name = "ID")]
    to_key_id: Option<String>,
    /// The secret of the target's access key; other users can see it in the process list [env:
    /// K2V_TO_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "SECRET")]
    to_secret: Option<Secret>,
    /// The target bucket [env: K2V_TO_BUCKET]
    #[arg(long, value_name = "NAME")]
    to_bucket: Option<String>,
    /// Only partitions whose key begins with this prefix
    #[arg(short, long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Write nothing; list every item that the target would reject or that would remain different,
    /// and exit with 1 if there are any
    #[arg(short = 'n', long)]
    dry_run: bool,
    #[command(flatten)]
    options: Options,
}

const NAMES: Names = Names {
    profile: "K2V_TO_PROFILE",
    url: "K2V_TO_URL",
    endpoint: "K2V_TO_ENDPOINT",
    region: "K2V_TO_REGION",
    key_id: "K2V_TO_ACCESS_KEY_ID",
    secret: "K2V_TO_SECRET_ACCESS_KEY",
    session_token: "K2V_TO_SESSION_TOKEN",
    bucket: "K2V_TO_BUCKET",
};

impl Copy {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let source = session.connection()?;
        let target = self.target(session, &source)?;
        let from = Location::new(&source.endpoint.value, source.bucket_name()?);
        let to = Location::new(&target.endpoint.value, target.bucket_name()?);
        if from == to {
            return Err(Failure::usage(
                "source and target are the same bucket: name another with --to-bucket",
            ));
        }

        let source = source
            .client_with(retry_policy())?
            .bucket(source.bucket_name()?);
        let target = target
            .client_with(retry_policy())?
            .bucket(target.bucket_name()?);
        let copier = Copier {
            source: &source,
            from,
            to,
            limits: target
                .client()
                .item_limits()
                .await
                .map_err(Side::Target.failed())?,
            prefix: self.prefix.as_deref().unwrap_or_default(),
            is_dedicated: false,
            options: &self.options,
            started: Instant::now(),
        };

        let bar = terminal::bar(session.terminal, &source, self.prefix.as_deref());
        let bar = bar.await.map_err(Side::Source.failed())?;
        let mut printed = Ok(());
        let mut progress = |progress: Progress<'_>| match progress {
            Progress::Compared(items) => bar.set_position(items),
            Progress::Found(finding) if self.dry_run && printed.is_ok() => {
                printed = bar.suspend(|| session.out.line(&finding.to_string()));
            }
            Progress::Found(_) => {}
        };

        let report = if self.dry_run {
            copier.plan(Some(&target), &mut progress).await
        } else {
            copier.run(&target, &mut progress).await
        };
        bar.finish_and_clear();

        let report = report?;
        let printed = printed.and_then(|()| self.print(session, &report));
        self.result(&report).and(printed)
    }

    fn target(&self, session: &Session, source: &Connection) -> Result<Connection, Failure> {
        // An empty variable normally counts as unset. Reject it here, because the target would
        // otherwise silently fall back to the source's server or bucket name.
        for (option, name) in [
            (&self.to_profile, NAMES.profile),
            (&self.to_endpoint, NAMES.url),
            (&self.to_endpoint, NAMES.endpoint),
            (&self.to_bucket, NAMES.bucket),
        ] {
            if option.is_none() && connection::is_empty(name) {
                return Err(Failure::Settings(format!(
                    "{name} is empty: give it a value, or unset it"
                )));
            }
        }

        let has_profile = self.to_profile.is_some()
            || [NAMES.profile, NAMES.url]
                .into_iter()
                .any(|name| connection::environment(name).is_some());
        let shares_secret = !has_profile
            && self.to_secret.is_none()
            && connection::environment(NAMES.secret).is_none();

        // If the target is given by a profile or URL, the endpoint, region and key id do not fall
        // back to the source's. The bucket name still does, further below.
        let or_source = |value: &Option<String>, name: &str, source: &Setting<String>| {
            let fallback = || connection::environment(name).unwrap_or_else(|| source.value.clone());
            value.clone().or_else(|| (!has_profile).then(fallback))
        };
        let options = ConnectionOptions {
            profile: self.to_profile.clone(),
            endpoint: or_source(&self.to_endpoint, NAMES.endpoint, &source.endpoint),
            region: or_source(&self.to_region, NAMES.region, &source.region),
            key_id: or_source(&self.to_key_id, NAMES.key_id, &source.key_id),
            secret: self
                .to_secret
                .clone()
                .or_else(|| shares_secret.then(|| source.secret.value.clone())),
            bucket: self.to_bucket.clone(),
            ca_file: source.ca_file.clone().filter(|_| !has_profile),
            request_timeout: None,
        };

        let terminal = session.terminal;
        let mut target =
            connection::resolve(&options, NAMES, &connection::environment, &mut |remark| {
                terminal.remark(&remark);
            })?;

        if shares_secret {
            target.session_token.clone_from(&source.session_token);
        }
        if target.region.value == source.region.value {
            target.region.origin = source.region.origin;
        }
        target.bucket = target.bucket.or_else(|| source.bucket.clone());
        target.request_timeout = target.request_timeout.or(source.request_timeout);
        Ok(target)
    }

    fn print(&self, session: &mut Session, report: &Report) -> Result<(), Failure> {
        let copied = count(report.copied, "item");
        if self.dry_run {
            session.out.line(&format!(
                "{copied} would be copied, {} the same already",
                report.equal
            ))?;
        } else {
            report
                .examples
                .iter()
                .try_for_each(|finding| session.out.line(&finding.to_string()))?;
            let equal = if report.equal == report.compared() {
                "all".into()
            } else {
                report.equal.to_string()
            };
            let compared = count(report.compared(), "item");
            session.out.line(&format!(
                "{copied} copied; {compared} compared, {equal} the same"
            ))?;
        }

        if report.deleted > 0 {
            session.terminal.remark(&format!(
                "That includes {} at the target.",
                count(report.deleted, "deletion")
            ));
        }
        report.advice().try_for_each(|line| session.out.line(&line))
    }

    fn result(&self, report: &Report) -> Result<(), Failure> {
        if report.rest > 0 && !self.dry_run {
            let rest = count(report.rest, "item");
            return Err(Failure::other(format!(
                "the source still changes: the last comparison copied {rest}"
            ))
            .with_hint("Stop its writers, then start the copy again."));
        }
        let items = count(report.differences.values().sum(), "item");
        if report.differences.is_empty() {
            Ok(())
        } else if self.dry_run {
            Err(Failure::other(format!(
                "the buckets would still differ in {items}"
            )))
        } else {
            Err(Failure::other(format!("the buckets differ in {items}"))
                .with_hint("--dry-run lists all of them."))
        }
    }
}

impl From<CopyError> for Failure {
    fn from(error: CopyError) -> Self {
        let CopyError::Server(side, error) = error else {
            return Self::other(error.to_string());
        };
        let cause = if side == Side::Target {
            Self::write(error)
        } else {
            error.into()
        };
        let hint = cause
            .hint()
            .unwrap_or_else(|| "The next copy resumes where this one stopped.".into());
        Self::Explained(Box::new((cause.exit(), format!("at the {side}: {cause}")))).with_hint(hint)
    }
}
