//! Resolves the connection settings from options, profiles and the environment.
//!
//! The order of precedence is: options, a named profile, the environment, the default profile,
//! built-in defaults. A named profile overrides the environment so that `--profile work` never
//! signs with the exported keys of another server.

mod profile;

use crate::failure::Failure;
use clap::Args;
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use k2v_client::{ConnectionUrl, InvalidArgument, K2vClient, RetryPolicy, RetryWrites, limits};
use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use profile::{
    Profile, Secret, add as add_profile, load as load_profiles, path as profile_path,
    set_default as set_default_profile,
};

/// The value of a connection setting, together with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting<T> {
    pub(crate) value: T,
    pub(crate) origin: Origin,
}

/// The source of a connection setting. The variants are in order of precedence, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Option,
    NamedProfile,
    Environment,
    DefaultProfile,
    BuiltIn,
}

impl Origin {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Option => "from the command line",
            Self::NamedProfile => "from the profile",
            Self::Environment => "from the environment",
            Self::DefaultProfile => "from the default profile",
            Self::BuiltIn => "the default",
        }
    }
}

/// The resolved connection settings, from which a client is built. The bucket is optional here,
/// because only some commands need one.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) endpoint: Setting<String>,
    pub(crate) region: Setting<String>,
    pub(crate) key_id: Setting<String>,
    pub(crate) secret: Setting<Secret>,
    /// The session token, if the credentials are temporary.
    pub(crate) session_token: Option<Secret>,
    pub(crate) bucket: Option<Setting<String>>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) request_timeout: Option<Duration>,
}

/// The names of the environment variables that configure one connection. `copy` uses a second set
/// of names for its target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names {
    pub(crate) profile: &'static str,
    pub(crate) url: &'static str,
    pub(crate) endpoint: &'static str,
    pub(crate) region: &'static str,
    pub(crate) key_id: &'static str,
    pub(crate) secret: &'static str,
    pub(crate) session_token: &'static str,
    pub(crate) bucket: &'static str,
}

/// The environment variables that configure the main connection of every command.
pub(crate) const NAMES: Names = Names {
    profile: "K2V_PROFILE",
    url: "K2V_URL",
    endpoint: "K2V_ENDPOINT",
    region: "AWS_REGION",
    key_id: "AWS_ACCESS_KEY_ID",
    secret: "AWS_SECRET_ACCESS_KEY",
    session_token: "AWS_SESSION_TOKEN",
    bucket: "K2V_BUCKET",
};

/// Returns the value of an environment variable with surrounding whitespace trimmed, or `None` if
/// the variable is unset, empty or not Unicode.
pub(crate) fn environment(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
}

/// Returns a completer that offers the names of the saved profiles in shell tab completion.
pub(crate) fn profile_names() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let file = profile_path(&environment)
            .and_then(|path| load_profiles(&path).ok())
            .unwrap_or_default();
        file.profile
            .into_keys()
            .map(CompletionCandidate::new)
            .collect()
    })
}

/// Whether an environment variable is set, but empty.
pub(crate) fn is_empty(name: &str) -> bool {
    std::env::var_os(name).is_some() && environment(name).is_none()
}

/// Returns an environment lookup function in which the parts of the connection URL (the variable
/// `names.url`), if set, override the variables for the endpoint, region, credentials and bucket.
///
/// Fails if the URL is invalid, or if the endpoint variable is also set and has no node in common
/// with the URL.
pub(crate) fn with_url(
    names: Names,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<impl Fn(&str) -> Option<String>, Failure> {
    let mut parts = BTreeMap::new();
    if let Some(url) = env(names.url) {
        let url = url
            .parse::<ConnectionUrl>()
            .map_err(|_| InvalidArgument::UrlVariable { name: names.url })
            .map_err(|error| Failure::Settings(error.to_string()))?;
        if env(names.endpoint).is_some_and(|endpoints| !url.shares_a_node_with(&endpoints)) {
            return Err(contradiction(names, names.endpoint, "servers"));
        }
        parts.extend([
            (names.endpoint, Some(url.endpoint)),
            (names.region, Some(url.region)),
            (names.key_id, Some(url.key_id)),
            (names.secret, Some(url.secret)),
            (names.session_token, url.session_token),
            (names.bucket, url.bucket.or_else(|| env(names.bucket))),
        ]);
    }
    Ok(move |name: &str| parts.get(name).cloned().unwrap_or_else(|| env(name)))
}

fn contradiction(names: Names, other: &'static str, what: &'static str) -> Failure {
    Failure::Settings(
        InvalidArgument::Contradiction {
            url: names.url,
            other,
            what,
        }
        .to_string(),
    )
}

/// Fails if `setting` contains a URL with a secret, because settings are printed in messages and
/// the secret would leak.
fn refuse_secret(setting: &str, names: Names) -> Result<(), Failure> {
    if ConnectionUrl::is_secret_in(setting) {
        return Err(Failure::Settings(format!(
            "a setting contains a URL with a secret: such a URL is only allowed in {}",
            names.url
        )));
    }
    Ok(())
}

/// Resolves the connection settings from `options`, the profile file and the environment variables
/// in `names`, which are read through `env`. Passes warnings to `remark`.
///
/// Fails if the endpoint, key id or secret is missing, or if the settings contradict each other.
pub(crate) fn resolve(
    options: &ConnectionOptions,
    names: Names,
    env: &dyn Fn(&str) -> Option<String>,
    remark: &mut dyn FnMut(String),
) -> Result<Connection, Failure> {
    let (named, default) = profiles(options, names, env, remark)?;
    let meant_bucket =
        env(names.bucket).filter(|_| options.bucket.is_none() && named.bucket.is_none());
    let env = with_url(names, env)?;
    // With `K2V_BUCKET=other k2v-cli rm …`, the user does not mean the bucket in the URL, so fail
    // instead of silently using that bucket.
    if meant_bucket.is_some() && meant_bucket != env(names.bucket) {
        return Err(contradiction(names, names.bucket, "buckets"));
    }

    let named_secret = named.secret()?;
    let default_secret = default.secret()?;
    let timeout = options
        .request_timeout
        .or(named.request_timeout)
        .or(default.request_timeout);
    let missing = |what, option, variable| {
        Failure::Settings(format!(
            "{what} is not known: give {option}, set {variable}, or save it with `k2v-cli profile add`"
        ))
    };
    // The session token in the environment is only valid with the secret in the environment. Sent
    // with any other secret, it would make authentication fail.
    let is_secret_from_environment =
        options.secret.is_none() && named_secret.is_none() && env(names.secret).is_some();

    let connection = Connection {
        endpoint: first([
            &options.endpoint,
            &named.endpoint,
            &env(names.endpoint),
            &default.endpoint,
        ])
        .ok_or_else(|| {
            missing(
                "the server's address",
                "--endpoint http://HOST:PORT",
                names.endpoint,
            )
        })?,
        region: first([
            &options.region,
            &named.region,
            &env(names.region),
            &default.region,
        ])
        .unwrap_or(Setting {
            value: "garage".into(),
            origin: Origin::BuiltIn,
        }),
        key_id: first([
            &options.key_id,
            &named.key_id,
            &env(names.key_id),
            &default.key_id,
        ])
        .ok_or_else(|| missing("the id of the access key", "--key-id ID", names.key_id))?,
        secret: first([
            &options.secret,
            &named_secret,
            &env(names.secret).map(Secret::from),
            &default_secret,
        ])
        .ok_or_else(|| {
            missing(
                "the secret of the access key",
                "--secret SECRET",
                names.secret,
            )
        })?,
        session_token: env(names.session_token)
            .filter(|_| is_secret_from_environment)
            .map(Secret::from),
        bucket: first([
            &options.bucket,
            &named.bucket,
            &env(names.bucket),
            &default.bucket,
        ]),
        ca_file: options
            .ca_file
            .clone()
            .or(named.ca_file)
            .or(default.ca_file),
        request_timeout: timeout.map(Duration::from_secs),
    };

    // These settings appear in messages, so a misplaced secret must not be among them.
    for shown in [&connection.endpoint, &connection.region, &connection.key_id]
        .into_iter()
        .chain(&connection.bucket)
    {
        refuse_secret(&shown.value, names)?;
    }
    Ok(connection)
}

/// Returns the first value that is set, together with its origin. The sources are in order of
/// precedence: option, named profile, environment, default profile.
fn first<T: Clone>([option, named, environment, default]: [&Option<T>; 4]) -> Option<Setting<T>> {
    [
        (option, Origin::Option),
        (named, Origin::NamedProfile),
        (environment, Origin::Environment),
        (default, Origin::DefaultProfile),
    ]
    .into_iter()
    .find_map(|(value, origin)| {
        Some(Setting {
            value: value.clone()?,
            origin,
        })
    })
}

/// Loads the profile file and returns `(named profile, default profile)`.
///
/// At least one of the two is empty, because the default profile is ignored if the user names a
/// profile. Calls `remark` with a warning if other users can read secrets in the file.
fn profiles(
    options: &ConnectionOptions,
    names: Names,
    env: &dyn Fn(&str) -> Option<String>,
    remark: &mut dyn FnMut(String),
) -> Result<(Profile, Profile), Failure> {
    let name = options.profile.clone().or_else(|| env(names.profile));
    refuse_secret(name.as_deref().unwrap_or_default(), names)?;
    let Some(path) = profile::path(env) else {
        return match name {
            Some(name) => Err(Failure::Settings(format!(
                "there is no profile {name:?}: this user has no home directory, and \
                 XDG_CONFIG_HOME is not set"
            ))),
            None => Ok(Default::default()),
        };
    };

    let file = profile::load(&path)?;
    if file
        .profile
        .values()
        .any(|profile| profile.secret.is_some())
        && profile::is_readable_by_others(&path)
    {
        remark(format!(
            "others can read the secrets in {0}: run `chmod 600 {1}`",
            path.display(),
            crate::output::quoted(&path.to_string_lossy())
        ));
    }

    match (name, &file.default) {
        (Some(name), _) => Ok((file.get(&name, &path)?, Profile::default())),
        (None, Some(default)) => Ok((Profile::default(), file.get(default, &path)?)),
        (None, None) => Ok(Default::default()),
    }
}

impl Connection {
    /// Returns a copy of these settings for each node in the comma-separated endpoint list, with
    /// only that node as the endpoint.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Self> {
        let Setting { value, origin } = &self.endpoint;
        value.split(',').map(|node| {
            let endpoint = Setting {
                value: node.trim().to_owned(),
                origin: *origin,
            };
            Self {
                endpoint,
                ..self.clone()
            }
        })
    }

    /// Builds a client with the library's default retry policy. If a request timeout is set, the
    /// overall deadline of a call is `limits::COPIES_MIN` times that timeout.
    pub(crate) fn client(&self) -> Result<K2vClient, Failure> {
        let deadline = self
            .request_timeout
            .map_or(limits::DEADLINE, |timeout| timeout * limits::COPIES_MIN);
        self.client_with(RetryPolicy::default().deadline(deadline))
    }

    /// Builds a client that retries every write, with up to `PERSISTENT_ATTEMPTS_MAX` attempts.
    /// Meant for long-running commands in which applying a write twice is harmless.
    pub(crate) fn persistent_client(&self) -> Result<K2vClient, Failure> {
        self.client_with(
            RetryPolicy::default()
                .retry_writes(RetryWrites::Always)
                .attempts_max(PERSISTENT_ATTEMPTS_MAX)
                .deadline(limits::DEADLINE_MAX),
        )
    }

    /// Returns the name of the bucket, or an error that explains how to specify a bucket.
    pub(crate) fn bucket_name(&self) -> Result<&str, Failure> {
        self.bucket.as_ref().map(|bucket| bucket.value.as_str()).ok_or_else(|| {
            Failure::Settings(
                "the bucket is not known: give --bucket NAME, set K2V_BUCKET, or write it into a profile"
                    .into(),
            )
        })
    }

    pub(crate) fn client_with(&self, retry: RetryPolicy) -> Result<K2vClient, Failure> {
        let mut builder = K2vClient::builder(
            &self.region.value,
            &self.endpoint.value,
            &self.key_id.value,
            self.secret.value.reveal(),
        )
        .user_agent(concat!("k2v-cli/", env!("CARGO_PKG_VERSION")))
        .traceparent(|| environment("TRACEPARENT"))
        .retry(retry);

        // `AWS_REGION` may have been set for another service, so let the client switch to the
        // region that the server reports.
        if self.region.origin == Origin::Environment {
            builder = builder.auto_region();
        }
        if let Some(token) = &self.session_token {
            builder = builder.session_token(token.reveal());
        }
        if let Some(path) = &self.ca_file {
            let pem = fs::read(path).map_err(Failure::io(format!("read {}", path.display())))?;
            builder = builder.root_certificates_pem(pem);
        }
        if let Some(timeout) = self.request_timeout {
            builder = builder.request_timeout(timeout);
        }
        Ok(builder.build()?)
    }
}

/// The maximum number of attempts per request in a long-running command. With backoff, they cover
/// about a minute of server downtime.
const PERSISTENT_ATTEMPTS_MAX: u32 = 20;

/// The valid request timeouts, in seconds. The upper limit of one day keeps the deadlines that are
/// computed from a timeout from overflowing.
const REQUEST_TIMEOUT_SECS: RangeInclusive<u64> = 1..=86_400;

#[cfg(test)]
mod tests;

/// The connection options, in their long form.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionOptions {
    /// Use this profile; see `k2v-cli profile --help` [env: K2V_PROFILE]
    #[arg(long, global = true, value_name = "NAME", add = profile_names())]
    pub(crate) profile: Option<String>,
    /// The server, such as http://localhost:3904, or a comma-separated list of nodes of one
    /// cluster, of which the nearest healthy one is used; -e before the command [env: K2V_ENDPOINT]
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// The region to sign for; -r before the command [env: AWS_REGION] [default: garage]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) region: Option<String>,
    /// The access key's id; -k before the command [env: AWS_ACCESS_KEY_ID]
    #[arg(long, global = true, value_name = "ID")]
    pub(crate) key_id: Option<String>,
    /// The access key's secret; -s before the command. Other users of this machine can see it in
    /// the process list: prefer a profile or the environment [env: AWS_SECRET_ACCESS_KEY]
    #[arg(long, global = true, value_name = "SECRET")]
    pub(crate) secret: Option<Secret>,
    /// The bucket; -b before the command [env: K2V_BUCKET]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) bucket: Option<String>,
    /// Trust the certificate authorities in this PEM file instead of the system's
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// How long to wait for an unresponsive server, in seconds [default: 30]; an exactly-once write
    /// or a rate-limited call is retried for four times as long [default: 60]
    #[arg(long, global = true, value_name = "SECS", value_parser = clap::value_parser!(u64).range(REQUEST_TIMEOUT_SECS))]
    pub(crate) request_timeout: Option<u64>,
}

impl ConnectionOptions {
    /// Returns a copy of these options in which each unset option takes the value of its short form
    /// in `short`.
    pub(crate) fn or_short(&self, short: &ShortConnectionOptions) -> Self {
        Self {
            endpoint: self
                .endpoint
                .clone()
                .or_else(|| short.endpoint_short.clone()),
            region: self.region.clone().or_else(|| short.region_short.clone()),
            key_id: self.key_id.clone().or_else(|| short.key_id_short.clone()),
            secret: self.secret.clone().or_else(|| short.secret_short.clone()),
            bucket: self.bucket.clone().or_else(|| short.bucket_short.clone()),
            ..self.clone()
        }
    }
}

/// The short forms of the connection options, which are valid only before the command.
#[derive(Debug, Default, Args)]
pub(crate) struct ShortConnectionOptions {
    #[arg(
        short = 'e',
        hide = true,
        value_name = "URL",
        conflicts_with = "endpoint"
    )]
    pub(crate) endpoint_short: Option<String>,
    #[arg(
        short = 'r',
        hide = true,
        value_name = "NAME",
        conflicts_with = "region"
    )]
    pub(crate) region_short: Option<String>,
    #[arg(short = 'k', hide = true, value_name = "ID", conflicts_with = "key_id")]
    key_id_short: Option<String>,
    #[arg(
        short = 's',
        hide = true,
        value_name = "SECRET",
        conflicts_with = "secret"
    )]
    secret_short: Option<Secret>,
    #[arg(
        short = 'b',
        hide = true,
        value_name = "NAME",
        conflicts_with = "bucket"
    )]
    bucket_short: Option<String>,
}
