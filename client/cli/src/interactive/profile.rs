//! `profile`: adds, lists and selects profiles, which are saved connection settings.

use crate::connection::{self, NAMES, Profile, Secret, profile_names};
use crate::encoding::text_of;
use crate::failure::Failure;
use crate::output::{Cell, Column, Format, Listing, Row, key, style};
use crate::session::Session;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

/// Manage named profiles of servers and keys
///
/// Profiles are stored in ~/.config/k2v/config.toml, which only its owner can read. On Windows, the
/// file is k2v\config.toml in %APPDATA%. `--profile NAME` selects a profile for one command. The
/// default profile supplies the settings that are given neither as options nor in the environment.
#[derive(Debug, Args)]
#[command(name = "profile")]
pub(crate) struct Profiles {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Add(Add),
    Ls(Ls),
    Use(Use),
}

/// Add a profile, from the options or the environment
///
/// `k2v-cli profile add home` saves the variables that `troupe dev` prints. The first profile
/// becomes the default one.
#[derive(Debug, Args)]
struct Add {
    /// The name of the new profile
    name: String,
    /// A file that contains the secret; the profile stores the path instead of the secret. With -,
    /// read the secret from the standard input and store it
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Replace an existing profile of this name
    #[arg(long)]
    replace: bool,
}

/// List the profiles; secrets are not shown
#[derive(Debug, Args)]
struct Ls {}

/// Make a profile the default
#[derive(Debug, Args)]
struct Use {
    /// The name of the profile
    #[arg(add = profile_names())]
    name: String,
}

/// One row of `profile ls`: a profile's name and settings, without its secret.
#[derive(Serialize)]
struct ProfileRow {
    name: String,
    default: bool,
    endpoint: Option<String>,
    region: Option<String>,
    key_id: Option<String>,
    bucket: Option<String>,
}

impl Row for ProfileRow {
    const COLUMNS: &'static [Column] = &[
        Column::key("NAME"),
        Column::text("DEFAULT"),
        Column::key("ENDPOINT"),
        Column::key("REGION"),
        Column::key("KEY ID"),
        Column::key("BUCKET"),
    ];

    fn cells(&self) -> Vec<Cell> {
        let text = |text: &Option<String>| Cell::plain(text.as_deref().map_or("-".into(), key));
        vec![
            Cell::styled(key(&self.name), style::KEY),
            Cell::plain(if self.default { "yes" } else { "" }),
            text(&self.endpoint),
            text(&self.region),
            text(&self.key_id),
            text(&self.bucket),
        ]
    }

    fn raw(&self) -> String {
        self.name.clone()
    }
}

impl Profiles {
    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        let path = connection::profile_path(&connection::environment).ok_or_else(|| {
            Failure::Settings(
                "there is no place for profiles: this user has no home directory, so set \
                 XDG_CONFIG_HOME"
                    .into(),
            )
        })?;
        match self.command {
            Command::Add(add) => add.run(session, &path),
            Command::Ls(_) => list(session, &path),
            Command::Use(chosen) => {
                connection::set_default_profile(&path, &chosen.name)?;
                session
                    .terminal
                    .remark(&format!("{} is the default profile now", key(&chosen.name)));
                Ok(())
            }
        }
    }
}

impl Add {
    fn run(self, session: &Session, path: &Path) -> Result<(), Failure> {
        if self.name.is_empty() {
            return Err(Failure::usage("the name of the profile is empty"));
        }
        let profile = self.profile(session)?;
        let is_default = connection::add_profile(path, &self.name, &profile, self.replace)?;
        let default = if is_default {
            "; it is the default one"
        } else {
            ""
        };
        session.terminal.remark(&format!(
            "{} is in {}{default}",
            key(&self.name),
            path.display()
        ));
        Ok(())
    }

    fn profile(&self, session: &Session) -> Result<Profile, Failure> {
        let options = session.globals.options.or_short(&session.globals.short);
        let env = connection::with_url(NAMES, &connection::environment)?;
        let missing = |what: &str, option: &str, variable: &str| {
            Failure::Settings(format!(
                "{what} is not known: give {option}, or set {variable}"
            ))
        };
        let endpoint = options.endpoint.or_else(|| env(NAMES.endpoint));
        let key_id = options.key_id.or_else(|| env(NAMES.key_id));

        if options.secret.is_some() && self.secret_file.is_some() {
            return Err(Failure::usage(
                "--secret and --secret-file both give a secret: keep one",
            ));
        }
        let (secret, secret_file) = match &self.secret_file {
            Some(file) if file.as_os_str() == "-" => (Some(read_secret()?), None),
            Some(file) => {
                // Store an absolute path, because the profile will be used from other working
                // directories.
                let file = std::path::absolute(file)
                    .map_err(Failure::io("find the file of the secret"))?;
                (None, Some(file))
            }
            None if options.secret.is_none() && env(NAMES.session_token).is_some() => {
                return Err(Failure::usage(
                    "AWS_SESSION_TOKEN is set, and a profile cannot hold temporary credentials: give --secret-file",
                ));
            }
            None => (
                options
                    .secret
                    .or_else(|| env(NAMES.secret).map(Secret::from)),
                None,
            ),
        };
        if secret.is_none() && secret_file.is_none() {
            let option = "--secret-file FILE (- is the standard input)";
            return Err(missing(
                "the secret of the access key",
                option,
                NAMES.secret,
            ));
        }

        // Like the path of the secret, this path must be valid in other working directories.
        let ca_file = options
            .ca_file
            .map(std::path::absolute)
            .transpose()
            .map_err(Failure::io("find the file of the certificate authorities"))?;

        Ok(Profile {
            endpoint: Some(endpoint.ok_or_else(|| {
                missing(
                    "the server's address",
                    "--endpoint http://HOST:PORT",
                    NAMES.endpoint,
                )
            })?),
            key_id: Some(
                key_id.ok_or_else(|| {
                    missing("the id of the access key", "--key-id ID", NAMES.key_id)
                })?,
            ),
            region: options.region.or_else(|| env(NAMES.region)),
            secret,
            secret_file,
            bucket: options.bucket.or_else(|| env(NAMES.bucket)),
            ca_file,
            request_timeout: options.request_timeout,
        })
    }
}

/// The maximum number of bytes that `profile add --secret-file -` reads from the standard input.
const SECRET_BYTES_MAX: u64 = 4_096;

fn read_secret() -> Result<Secret, Failure> {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        return Err(Failure::usage(
            "the secret would be seen on the terminal: pipe it in, or name a file",
        ));
    }
    let text = text_of(stdin.lock(), SECRET_BYTES_MAX).map_err(Failure::io("read the secret"))?;
    match text.trim() {
        "" => Err(Failure::usage("the standard input holds no secret")),
        secret => Ok(Secret::from(secret.to_owned())),
    }
}

fn list(session: &mut Session, path: &Path) -> Result<(), Failure> {
    let file = connection::load_profiles(path)?;
    let out = &mut session.out;
    let mut listing = Listing::new::<ProfileRow>(out.format_or(Format::Table));
    for (name, profile) in file.profile {
        let row = ProfileRow {
            default: file.default.as_deref() == Some(&name),
            name,
            endpoint: profile.endpoint,
            region: profile.region,
            key_id: profile.key_id,
            bucket: profile.bucket,
        };
        listing.push(out, &row)?;
    }
    if listing.rows == 0 && out.is_terminal() {
        session
            .terminal
            .remark("there are no profiles; `k2v-cli profile add NAME` makes one");
    }
    listing.finish(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::Globals;

    #[test]
    fn a_profile_stores_absolute_paths() {
        let mut globals = Globals::default();
        globals.options.endpoint = Some("https://home".into());
        globals.options.key_id = Some("GK1".into());
        globals.options.ca_file = Some("ca.pem".into());
        let add = Add {
            name: "home".into(),
            secret_file: Some("secret".into()),
            replace: false,
        };
        let profile = add.profile(&Session::new(globals)).unwrap();
        let here = std::env::current_dir().unwrap();
        assert_eq!(profile.secret_file, Some(here.join("secret")));
        assert_eq!(profile.ca_file, Some(here.join("ca.pem")));
    }
}
