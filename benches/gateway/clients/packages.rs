//! Installs the clients for Python and JavaScript as their users do, from the files of a release.

use crate::debian::{self, run};
use std::fs;
use std::path::Path;
use std::process::Command;
use troupe_harness::unconfigured;

const PACKAGE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/client/package.sh");
const APPLICATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/gateway/clients");
/// With its parser in C, as its users who care for speed install it.
const REDIS_PY: &str = "redis[hiredis]==8.2.1";
const DEBIAN_MODULES: &str = "/usr/share/nodejs";

/// Packages the clients of this checkout, and installs them into `folder`.
pub(super) fn install_checkout(folder: &Path) -> Result<(), String> {
    if !Path::new(DEBIAN_MODULES).join("redis").exists() {
        debian::install("node-redis", "node-redis")?;
    }
    let release = folder.join("release");
    run(
        PACKAGE_SCRIPT,
        &[&release.to_string_lossy(), "python", "javascript"],
    )?;
    install(&release, folder)
}

/// Installs the wheel and the tarball that lie in `release` into `folder`.
pub(super) fn install(release: &Path, folder: &Path) -> Result<(), String> {
    let wheel = only_file(release, "-any.whl")?;
    let tarball = only_file(release, ".tgz")?;
    let target = folder.to_string_lossy();
    run(
        "python3",
        &[
            "-m", "pip", "install", "--target", &target, &wheel, REDIS_PY,
        ],
    )?;
    run(
        "npm",
        &["install", "--offline", "--prefix", &target, &tarball],
    )?;

    // Both runtimes look for packages beside the script.
    for script in ["application.mjs", "application.py"] {
        fs::copy(Path::new(APPLICATIONS).join(script), folder.join(script))
            .expect("the checkout has the applications");
    }
    Ok(())
}

pub(super) fn node(installed: &Path) -> Command {
    let mut command = unconfigured("node".as_ref());
    command.arg(installed.join("application.mjs"));
    command.env("NODE_PATH", DEBIAN_MODULES);
    command
}

/// `style` is `asyncio` or `blocking`.
pub(super) fn python(installed: &Path, style: &str) -> Command {
    let mut command = unconfigured("python3".as_ref());
    command.arg(installed.join("application.py")).arg(style);
    command
}

fn only_file(folder: &Path, suffix: &str) -> Result<String, String> {
    let name = folder.display();
    let entries = folder.canonicalize().and_then(fs::read_dir);
    let files: Vec<_> = entries
        .map_err(|error| format!("{name}: {error}"))?
        .flatten()
        .map(|entry| entry.path().to_string_lossy().into_owned())
        .filter(|path| path.ends_with(suffix))
        .collect();
    match &files[..] {
        [file] => Ok(file.clone()),
        _ => Err(format!("{name} must hold exactly one {suffix} file")),
    }
}
