//! Installs the other servers from Debian's packages.

use std::process::{Command, Stdio};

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
