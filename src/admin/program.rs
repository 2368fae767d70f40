//! Which build of Troupe a node runs.

use std::fmt;
use troupe_gateway::metrics::Exposition;

/// The version and the commit of this program. It displays as `troupe 0.1.0 (commit 0123456789ab)`.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    commit: &'static str,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Program {
    /// Only the binary knows its commit, so that a new commit recompiles no library.
    pub fn new(commit: Option<&'static str>) -> Program {
        Program { commit: commit.unwrap_or("unknown") }
    }

    /// The version and the commit, without the program's name.
    pub fn version(self) -> String {
        format!("{VERSION} (commit {})", self.commit)
    }

    pub(super) fn write(self, out: &mut Exposition) {
        let labels = [("version", VERSION.to_owned()), ("commit", self.commit.to_owned())];
        out.gauges("troupe_build_info", "The version and the commit of the program.", [(labels, 1)]);
    }
}

impl fmt::Display for Program {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "troupe {}", self.version())
    }
}
