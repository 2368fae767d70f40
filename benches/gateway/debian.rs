//! Provides the other servers from Debian's packages.
//!
//! Redis and PostgreSQL are installed from the machine's own release of Debian. etcd and NATS are
//! unpacked from Debian 13, because the versions in Debian 12 would make the comparison unfair:
//! etcd 3.4 is slower than etcd 3.5, and NATS 2.9 cannot flush each write.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Downloads the package `$1` of Debian 13 from the machine's own mirror, and unpacks it as the
/// directory `$2`. apt verifies the download, but gets a temporary list of sources and a temporary
/// state, so the machine's packages and configuration do not change.
const UNPACK_SCRIPT: &str = r#"
    set -eu
    . /etc/os-release
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' \
        "Release: $VERSION_CODENAME" 'Component: main' | head -n 1)
    mkdir -p "$(dirname "$2")"
    state=$(mktemp -d "$2.XXXXXX")
    trap 'rm -rf "$state"' EXIT
    cd "$state"
    mkdir -p lists/partial
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
    apt() {
        apt-get -qq -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=- \
            -o Dir::State::Lists="$state/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$state" "$@"
    }
    apt update --error-on=any
    apt download "$1"
    dpkg-deb --extract "$1"_*.deb files
    mv files "$2"
"#;

/// A server from a package of Debian 13, which runs from the build directory without installation.
pub(crate) struct Unpacked {
    pub(crate) package: &'static str,
    /// The path of the executable within the package.
    pub(crate) executable: &'static str,
}

impl Unpacked {
    /// Unpacks the package unless an earlier run has done so, and prints the server's version.
    /// Prints the reason and returns false if the package cannot be downloaded or does not run.
    pub(crate) fn provide(&self) -> bool {
        let package = self.package;
        let directory = self.directory();
        let unpack = || {
            let directory = directory.to_string_lossy();
            run("sh", &["-c", UNPACK_SCRIPT, "sh", package, &directory]).map(drop)
        };
        let unpacked = if directory.exists() { Ok(()) } else { unpack() };
        let version = unpacked.and_then(|()| run(&self.path().to_string_lossy(), &["--version"]));
        match &version {
            Ok(version) => println!("{}\n", version.lines().next().unwrap_or(package)),
            Err(reason) => {
                println!("skipped: {package}: cannot use Debian 13's package: {reason}\n");
            }
        }
        version.is_ok()
    }

    /// Returns the path of the executable, which exists after [`Unpacked::provide`] has succeeded.
    pub(crate) fn path(&self) -> PathBuf {
        self.directory().join(self.executable)
    }

    fn directory(&self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR"))
            .join("debian-13")
            .join(self.package)
    }
}

/// Installs `package` unless `binary` is there, and prints its version. Prints why and returns
/// false if it cannot.
///
/// The package's service must have the name of the binary or of the package.
pub(crate) fn provide(package: &str, binary: &str) -> bool {
    let version = || run(binary, &["--version"]);
    let provided = version().or_else(|_| install(package, binary).and_then(|()| version()));
    match &provided {
        Ok(version) => println!("{}\n", version.lines().next().unwrap_or(binary)),
        Err(reason) => println!("skipped: {binary}: cannot install {package}: {reason}\n"),
    }
    provided.is_ok()
}

pub(crate) fn install(package: &str, binary: &str) -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("only root may run apt-get".to_owned());
    }
    eprintln!("installing {package}");
    // In a session of its own, so that a signal to the benchmark does not interrupt dpkg.
    let arguments = [
        "--wait",
        "apt-get",
        "install",
        "-qq",
        "-y",
        "--no-install-recommends",
        package,
    ];
    let install = || run("setsid", &arguments);
    install().or_else(|_| run("apt-get", &["update", "-qq"]).and_then(|_| install()))?;
    // Debian starts the services that it installs. Both commands fail on a machine without a
    // service manager.
    for service in [binary, package] {
        _ = run("systemctl", &["disable", "--now", service])
            .or_else(|_| run("invoke-rc.d", &[service, "stop"]));
    }
    Ok(())
}

/// What a command prints, or the last line of its error.
pub(crate) fn run(binary: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(binary);
    command
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null());
    let output = command
        .output()
        .map_err(|error| format!("{binary}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr)
        .lines()
        .last()
        .unwrap_or("it failed")
        .to_owned())
}
