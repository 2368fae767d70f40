//! Profiles: named servers in `~/.config/k2v/config.toml`.
//!
//! ```toml
//! default = "home"
//!
//! [profile.home]
//! endpoint = "http://localhost:3904" # or several nodes of one cluster, with commas between them
//! region = "garage"
//! key_id = "GK…"
//! secret_file = "/home/me/.config/k2v/home.secret"   # or: secret = "…"
//! bucket = "my-bucket"
//! ```

use super::REQUEST_TIMEOUT_SECS;
use crate::encoding::read_text;
use crate::failure::Failure;
use etcetera::BaseStrategy;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{fmt, fs};
use toml_edit::{DocumentMut, Item, Table, value};

/// The size limit for the profile file and for a file with a secret, which are read into memory.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileFile {
    /// The name of the default profile. It is used if no profile is named, and has lower precedence
    /// than options and environment variables.
    pub(crate) default: Option<String>,
    #[serde(default)]
    pub(crate) profile: BTreeMap<String, Profile>,
}

/// A saved set of connection settings. Settings that the profile omits come from options or from
/// the environment.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) key_id: Option<String>,
    pub(crate) secret: Option<Secret>,
    /// The path of a file that contains only the secret key. An alternative to `secret`.
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) bucket: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    /// How long to wait for an unresponsive server, in seconds.
    pub(crate) request_timeout: Option<u64>,
}

/// Returns the path of the profile file, `$XDG_CONFIG_HOME/k2v/config.toml`. The base directory
/// defaults to `~/.config`, or to `%APPDATA%` on Windows. Returns `None` if the variable is unset
/// and the user has no home directory.
pub(crate) fn path(env: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let config = match env("XDG_CONFIG_HOME").filter(|path| Path::new(path).is_absolute()) {
        Some(config) => PathBuf::from(config),
        None => etcetera::choose_base_strategy().ok()?.config_dir(),
    };
    Some(config.join("k2v").join("config.toml"))
}

/// Reads and parses the profile file at `path`. A missing file is treated as empty.
pub(crate) fn load(path: &Path) -> Result<ProfileFile, Failure> {
    parse(path, &text_or_empty(path)?)
}

fn text_or_empty(path: &Path) -> Result<String, Failure> {
    match read_text(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|error| unreadable(path, &error)),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::Settings(format!("cannot read {}: {error}", path.display()))
}

/// Builds the error for invalid content in the profile file, with only the line number and
/// `message`. The TOML parser's `Display` output is avoided because it quotes the line, which may
/// contain a secret.
fn malformed(path: &Path, line: usize, message: &str) -> Failure {
    Failure::Settings(format!("{} line {line}: {message}", path.display()))
}

fn parse(path: &Path, text: &str) -> Result<ProfileFile, Failure> {
    toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = text
            .get(..offset)
            .map_or(1, |before| before.matches('\n').count() + 1);
        malformed(path, line, error.message())
    })
}

impl ProfileFile {
    pub(crate) fn get(&self, name: &str, path: &Path) -> Result<Profile, Failure> {
        let Some(profile) = self.profile.get(name) else {
            let names: Vec<_> = self.profile.keys().map(String::as_str).collect();
            let known = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };
            let message = format!(
                "there is no profile {name:?} in {}: it has {known}",
                path.display()
            );
            return Err(Failure::Settings(message));
        };
        if profile.secret.is_some() && profile.secret_file.is_some() {
            let message =
                format!("the profile {name:?} gives both `secret` and `secret_file`: keep one");
            return Err(Failure::Settings(message));
        }
        if profile
            .request_timeout
            .is_some_and(|seconds| !REQUEST_TIMEOUT_SECS.contains(&seconds))
        {
            return Err(Failure::Settings(format!(
                "`request_timeout` of the profile {name:?} in {} must be from {} to {} seconds",
                path.display(),
                REQUEST_TIMEOUT_SECS.start(),
                REQUEST_TIMEOUT_SECS.end()
            )));
        }
        Ok(profile.clone())
    }
}

impl Profile {
    /// Returns the profile's secret key, reading it from `secret_file` if that is set.
    pub(crate) fn secret(&self) -> Result<Option<Secret>, Failure> {
        let Some(path) = &self.secret_file else {
            return Ok(self.secret.clone());
        };
        let text = read_text(path, FILE_BYTES_MAX).map_err(|error| unreadable(path, &error))?;
        if text.contains('\0') {
            let why = "it has a zero byte: save it as UTF-8, or as UTF-16 with a byte order mark";
            return Err(unreadable(path, &io::Error::other(why)));
        }
        Ok(Some(Secret::from(text)))
    }
}

/// Returns whether the file at `path` grants any permission to its group or to other users.
#[cfg(unix)]
pub(crate) fn is_readable_by_others(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0)
}

/// Always returns `false`, because file permissions are only checked on Unix.
#[cfg(not(unix))]
pub(crate) fn is_readable_by_others(_path: &Path) -> bool {
    false
}

/// Saves `profile` under `name` in the profile file at `path`, and returns whether the profile is
/// now the default.
///
/// The first profile in the file becomes the default. Fails if the name already exists, unless
/// `is_replacement` is set.
pub(crate) fn add(
    path: &Path,
    name: &str,
    profile: &Profile,
    is_replacement: bool,
) -> Result<bool, Failure> {
    let known = load(path)?;
    if known.profile.contains_key(name) && !is_replacement {
        return Err(Failure::usage(format!(
            "there is a profile {name:?} already: use --replace to overwrite it"
        )));
    }

    let becomes_default = known.profile.is_empty() && known.default.is_none();
    let mut document = document(path)?;
    let profiles = document.entry("profile").or_insert_with(|| {
        let mut table = Table::new();
        // Write only `[profile.NAME]` headers, without an empty `[profile]` header.
        table.set_implicit(true);
        Item::Table(table)
    });
    let Some(profiles) = profiles.as_table_like_mut() else {
        return Err(Failure::Settings(format!(
            "{} cannot be changed: `profile` is not a table",
            path.display()
        )));
    };

    profiles.insert(name, Item::Table(table_of(profile)));
    if becomes_default {
        document["default"] = value(name);
    }
    write(path, &document)?;
    Ok(becomes_default || known.default.as_deref() == Some(name))
}

/// Makes the profile `name` the default in the profile file at `path`. Fails if there is no such
/// profile.
pub(crate) fn set_default(path: &Path, name: &str) -> Result<(), Failure> {
    load(path)?.get(name, path)?;
    let mut document = document(path)?;
    document["default"] = value(name);
    write(path, &document)
}

fn document(path: &Path) -> Result<DocumentMut, Failure> {
    text_or_empty(path)?
        .parse()
        .map_err(|error: toml_edit::TomlError| malformed(path, 1, error.message()))
}

fn table_of(profile: &Profile) -> Table {
    let mut table = Table::new();
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let texts = [
        ("endpoint", profile.endpoint.clone()),
        ("region", profile.region.clone()),
        ("key_id", profile.key_id.clone()),
        (
            "secret",
            profile
                .secret
                .as_ref()
                .map(|secret| secret.reveal().to_owned()),
        ),
        ("secret_file", path(&profile.secret_file)),
        ("bucket", profile.bucket.clone()),
        ("ca_file", path(&profile.ca_file)),
    ];

    for (name, text) in texts {
        if let Some(text) = text {
            table.insert(name, value(text));
        }
    }
    if let Some(seconds) = profile
        .request_timeout
        .and_then(|seconds| i64::try_from(seconds).ok())
    {
        table.insert("request_timeout", value(seconds));
    }
    table
}

/// Atomically replaces the profile file with `document`. The new file is readable only by its
/// owner.
fn write(path: &Path, document: &DocumentMut) -> Result<(), Failure> {
    let failed = |source| Failure::Io {
        doing: format!("write {}", path.display()),
        source,
    };
    // Resolve symbolic links, so that the link's target is replaced and the link is preserved.
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let directory = target.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(directory).map_err(failed)?;
    // Temporary files have the mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
    let written = file
        .write_all(document.to_string().as_bytes())
        .and_then(|()| file.as_file().sync_all());
    written.map_err(failed)?;
    file.persist(&target).map_err(|error| failed(error.error))?;
    Ok(())
}

/// The secret half of an access key. Its `Debug` form, which error messages may contain, is
/// redacted.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Secret(String);

impl Secret {
    /// Returns the secret in plaintext, for signing requests or saving a profile.
    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "config.toml";

    #[test]
    fn a_file_of_profiles_is_read() {
        let text = "default = \"a\"\n[profile.a]\nendpoint = \"http://h\"\nsecret = \"hush\"\n[profile.b]\n";
        let file = parse(Path::new(FILE), text).unwrap();
        let profile = file.get("a", Path::new(FILE)).unwrap();
        assert_eq!(profile.endpoint.as_deref(), Some("http://h"));
        assert_eq!(profile.secret().unwrap().unwrap().reveal(), "hush");
        let unknown = file.get("c", Path::new(FILE)).unwrap_err().to_string();
        assert_eq!(
            unknown,
            "there is no profile \"c\" in config.toml: it has a, b"
        );
    }

    #[test]
    fn an_error_names_the_line_and_never_quotes_it() {
        let text = "[profile.a]\nsecret = \"hush\" hush\n";
        let error = parse(Path::new(FILE), text).unwrap_err();
        assert!(
            error.to_string().starts_with("config.toml line 2: "),
            "{error}"
        );
        assert!(!format!("{error} {error:?}").contains("hush"));
        let unknown = parse(Path::new(FILE), "[profile.a]\nsekret = \"hush\"\n").unwrap_err();
        assert!(unknown.to_string().contains("sekret"));
        assert!(!format!("{unknown} {unknown:?}").contains("hush"));
    }

    #[test]
    fn a_profile_with_two_secrets_is_refused() {
        let text = "[profile.a]\nsecret = \"hush\"\nsecret_file = \"f\"\n";
        let file = parse(Path::new(FILE), text).unwrap();
        assert!(
            file.get("a", Path::new(FILE))
                .unwrap_err()
                .to_string()
                .contains("gives both")
        );
    }

    #[test]
    fn a_request_timeout_has_the_same_range_as_the_option() {
        let is_accepted = |seconds: i64| {
            let text = format!("[profile.a]\nrequest_timeout = {seconds}\n");
            let file = parse(Path::new(FILE), &text).unwrap();
            file.get("a", Path::new(FILE)).is_ok()
        };
        assert_eq!(
            [0, 1, 86_400, 86_401, i64::MAX].map(is_accepted),
            [false, true, true, false, false]
        );
    }

    fn profile(endpoint: &str) -> Profile {
        Profile {
            endpoint: Some(endpoint.into()),
            secret: Some("hush".to_owned().into()),
            request_timeout: Some(5),
            ..Profile::default()
        }
    }

    #[test]
    fn the_first_profile_becomes_the_default_and_comments_stay() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("k2v/config.toml");
        assert!(add(&path, "home", &profile("http://home"), false).unwrap());
        let text = fs::read_to_string(&path).unwrap();
        let expected = "default = \"home\"\n\n[profile.home]\nendpoint = \"http://home\"\nsecret = \"hush\"\nrequest_timeout = 5\n";
        assert_eq!(text, expected);
        fs::write(&path, format!("# mine\n{text}")).unwrap();
        assert!(!add(&path, "my work", &profile("http://work"), false).unwrap());
        set_default(&path, "my work").unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert!(
            text.starts_with("# mine\ndefault = \"my work\"\n"),
            "{text}"
        );
        assert!(text.contains("[profile.\"my work\"]"), "{text}");
        let file = load(&path).unwrap();
        assert_eq!(file.profile.keys().collect::<Vec<_>>(), ["home", "my work"]);
        assert_eq!(file.profile["home"].request_timeout, Some(5));
    }

    #[test]
    fn a_profile_is_replaced_only_on_demand_and_the_default_must_exist() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("config.toml");
        add(&path, "home", &profile("http://one"), false).unwrap();
        assert!(matches!(
            add(&path, "home", &profile("http://two"), false),
            Err(Failure::Usage(_))
        ));
        assert!(add(&path, "home", &profile("http://two"), true).unwrap());
        assert_eq!(
            load(&path).unwrap().profile["home"].endpoint.as_deref(),
            Some("http://two")
        );
        assert!(set_default(&path, "nobody").is_err());
    }

    #[cfg(unix)]
    #[test]
    fn others_cannot_read_the_file() {
        use std::os::unix::fs::PermissionsExt;
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("config.toml");
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        add(&path, "home", &profile("http://home"), false).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}
