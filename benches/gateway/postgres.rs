//! Runs the `queue` workload on a single PostgreSQL server with its defaults, which sync every
//! commit. The client is pgbench.

use crate::load::median;
use crate::workload::VALUE;
use crate::{Options, debian};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use troupe_harness::{Process, free_address, run, unconfigured};

/// The name for `--only`.
pub(crate) const NAME: &str = "postgres";

const WORKERS: [usize; 3] = [1, 10, 100];
/// Jobs that are due for each second of a measurement. It fails if they run out.
const JOBS_PER_SECOND: usize = 20_000;
/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

/// A lease and an acknowledgement, each in a transaction of its own.
const JOB: &str = "UPDATE jobs SET due = now() + interval '1 hour' \
                   WHERE id = (SELECT id FROM jobs WHERE due <= now() ORDER BY due LIMIT 1 FOR UPDATE SKIP LOCKED) \
                   RETURNING id, payload \\gset\n\
                   DELETE FROM jobs WHERE id = :id;\n";

struct Postgres {
    address: SocketAddr,
    folder: PathBuf,
    process: Process,
}

/// Prints a table with the rows of `queue`.
pub(crate) fn print(options: &Options, folder: &Path) {
    if !debian::provide("postgresql", "pgbench") {
        return;
    }
    let server = Postgres::start(folder.join(NAME));
    // A round is one second. The one before them warms the server's new processes up.
    let seconds = 1 + options.rounds.get();
    println!("| PostgreSQL: workers, leased jobs | jobs/s |\n|---|---|");
    for claimed in [0, options.claimed] {
        for workers in WORKERS {
            server.fill(JOBS_PER_SECOND * seconds, claimed);
            let rates = server.jobs_by_second(workers, seconds);
            println!(
                "| {workers}, {claimed} | {:.0} |",
                median(rates.into_iter().skip(1))
            );
        }
    }
    println!();
}

impl Postgres {
    fn start(folder: PathBuf) -> Postgres {
        fs::create_dir(&folder).expect("the folder can be made");
        let is_root = rustix::process::geteuid().is_root();
        if is_root {
            std::os::unix::fs::chown(&folder, Some(NOBODY), Some(NOBODY))
                .expect("root may give it away");
        }
        let unprivileged = |name: &str| {
            let mut command = binary(name);
            command
                .current_dir(&folder)
                .args(["-D", "data"])
                .env("LC_ALL", "C");
            if is_root {
                command.uid(NOBODY).gid(NOBODY);
            }
            command
        };
        let mut initdb = unprivileged("initdb");
        initdb.args(["--username=postgres", "--auth=trust", "--no-sync"]);
        output(initdb);
        let address = free_address();
        let mut postgres = unprivileged("postgres");
        postgres.args([
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        postgres.args(["--max-connections=200", "--unix-socket-directories="]);
        let mut process = Process::start(postgres, &folder.join("log"));
        process.wait_for(|| run(client("pg_isready", address)).is_success());
        Postgres {
            address,
            folder,
            process,
        }
    }

    /// Makes a new queue. It has no dead rows, which is PostgreSQL's best case.
    fn fill(&self, due: usize, claimed: usize) {
        let insert = |jobs: usize, due: &str| {
            let payload = format!("repeat('v', {})", VALUE.len());
            format!(
                "INSERT INTO jobs (due, payload) SELECT {due}, {payload} FROM generate_series(1, {jobs})"
            )
        };
        let mut psql = client("psql", self.address);
        psql.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1"]);
        for statement in [
            "DROP TABLE IF EXISTS jobs",
            "CREATE TABLE jobs (id bigserial PRIMARY KEY, due timestamptz NOT NULL, payload text NOT NULL)",
            &insert(claimed, "now() + interval '1 hour'"),
            &insert(due, "clock_timestamp()"),
            "CREATE INDEX ON jobs (due)",
            "VACUUM ANALYZE jobs",
        ] {
            psql.args(["--command", statement]);
        }
        output(psql);
    }

    fn jobs_by_second(&self, workers: usize, seconds: usize) -> Vec<f64> {
        let script = self.folder.join("job.sql");
        fs::write(&script, JOB).expect("the folder is writable");
        let mut pgbench = client("pgbench", self.address);
        pgbench
            .args([
                "--no-vacuum",
                "--protocol=prepared",
                "--progress=1",
                "--file",
            ])
            .arg(script);
        pgbench.args([format!("--client={workers}"), format!("--time={seconds}")]);
        // `progress: 2.0 s, 953.1 tps, …`
        let rate = |line: &str| {
            line.strip_prefix("progress: ")?
                .split(' ')
                .nth(2)?
                .parse()
                .ok()
        };
        output(pgbench).lines().filter_map(rate).collect()
    }
}

impl Drop for Postgres {
    /// A server that is killed leaves its shared memory behind.
    fn drop(&mut self) {
        self.process.signal("QUIT");
        self.process.wait();
    }
}

/// Debian keeps the binaries of each version in a folder that is not on the path.
fn binary(name: &str) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let of_debian = versions
        .map(|version| version.path().join("bin").join(name))
        .filter(|path| path.exists())
        .max();
    unconfigured(&of_debian.unwrap_or_else(|| name.into()))
}

fn client(name: &str, server: SocketAddr) -> Command {
    let mut command = binary(name);
    command
        .env("PGHOST", server.ip().to_string())
        .env("PGPORT", server.port().to_string());
    command
        .env("PGUSER", "postgres")
        .env("PGDATABASE", "postgres");
    command
}

/// Panics if the command fails.
fn output(command: Command) -> String {
    let ran = run(command);
    assert!(ran.is_success(), "{ran:?}");
    ran.printed()
}
