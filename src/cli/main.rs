//! The `troupe` binary.

use git_version::git_version;
use std::process::ExitCode;
use troupe_admin::Build;
// Marks as used a dependency that has no code and only selects the features of other dependencies.
#[cfg(feature = "share-with-tests")]
use troupe_features as _;

/// The global allocator. jemalloc returns free memory to the system: a background thread releases
/// pages that have been unused for ten seconds, even in an idle process. The C library's allocator
/// keeps everything below the last used block of each heap, so a node would stay at its peak size.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // `TROUPE_COMMIT` supplies the commit when the source tree has no git history.
    let commit = option_env!("TROUPE_COMMIT").unwrap_or(git_version!(
        args = [
            "--always",
            "--abbrev=12",
            "--exclude=*",
            "--dirty=-modified"
        ],
        fallback = "unknown"
    ));
    troupe::main(Build::new(commit))
}
