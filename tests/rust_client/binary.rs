//! Runs `k2v-cli` with only the environment that a test gives it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use troupe_harness::admin::{OWNER, READ, WRITE};
use troupe_harness::{Node, Process, Ran, run_with_input, shared_node, unique};

/// The timeout of one run. Some import many items.
const TIMEOUT: Duration = Duration::from_mins(10);

/// The program and its connection settings.
#[derive(Clone, Debug)]
pub(crate) struct Binary {
    environment: Vec<(String, String)>,
    /// Where it is started, if that matters.
    directory: Option<PathBuf>,
    /// Keeps a shared node running.
    _node: Option<Arc<Node>>,
    /// Holds the records of copies.
    _state: Arc<TempDir>,
}

impl Binary {
    /// For a bucket of its own at this node.
    pub(crate) fn at(node: &Node, bucket: &str) -> Self {
        let admin = node.admin();
        let id = admin.create_bucket(bucket);
        admin.allow(&id, &node.credentials, &[READ, WRITE, OWNER]);
        Self::nowhere()
            .with("K2V_ENDPOINT", &format!("http://{}", node.addr))
            .with("AWS_REGION", &node.credentials.region)
            .with("AWS_ACCESS_KEY_ID", &node.credentials.key_id)
            .with("AWS_SECRET_ACCESS_KEY", &node.credentials.secret)
            .with("K2V_BUCKET", bucket)
    }

    /// For a bucket of its own at the shared node.
    pub(crate) fn shared(what: &str) -> Self {
        let node = shared_node();
        Self {
            _node: Some(Arc::clone(&node)),
            ..Self::at(&node, &unique(what))
        }
    }

    /// Without connection settings.
    pub(crate) fn nowhere() -> Self {
        let state = Arc::new(TempDir::new().unwrap());
        let folder = state.path().display().to_string();
        let environment = vec![
            ("HOME".into(), "/nonexistent".into()),
            ("XDG_STATE_HOME".into(), folder),
        ];
        Self {
            environment,
            directory: None,
            _node: None,
            _state: state,
        }
    }

    /// With this variable, or without it if it is empty.
    pub(crate) fn with(&self, name: &str, value: &str) -> Self {
        let mut environment = self.environment.clone();
        environment.retain(|(known, _)| known != name);
        environment.push((name.into(), value.into()));
        Self {
            environment,
            ..self.clone()
        }
    }

    /// Started in this directory.
    pub(crate) fn inside(&self, directory: &Path) -> Self {
        Self {
            directory: Some(directory.to_owned()),
            ..self.clone()
        }
    }

    /// The bucket that it works with.
    pub(crate) fn bucket(&self) -> &str {
        let bucket = self
            .environment
            .iter()
            .find(|(name, _)| name == "K2V_BUCKET");
        bucket.map_or("", |(_, bucket)| bucket)
    }

    /// Commands that a shell runs; `k2v-cli` is in the current directory and on the path.
    pub(crate) fn shell(&self, script: &str) -> Ran {
        let directory = binary().parent().expect("the program is in a directory");
        let mut command = Command::new("sh");
        command.current_dir(directory).args(["-euc", script]);
        self.finish(command, b"")
    }

    /// Runs it with arguments that hold no spaces.
    pub(crate) fn run(&self, arguments: &str) -> Ran {
        self.run_args(&arguments.split_whitespace().collect::<Vec<_>>())
    }

    pub(crate) fn run_args(&self, arguments: &[&str]) -> Ran {
        self.run_with_input(arguments, b"")
    }

    pub(crate) fn run_with_input(&self, arguments: &[&str], input: &[u8]) -> Ran {
        let mut command = Command::new(binary());
        command.args(arguments);
        self.finish(command, input)
    }

    /// Runs it and expects that it succeeds.
    pub(crate) fn ok(&self, arguments: &str) -> Ran {
        let ran = self.run(arguments);
        assert_eq!(ran.code, 0, "k2v-cli {arguments}: {ran:?}");
        ran
    }

    pub(crate) fn ok_args(&self, arguments: &[&str]) -> Ran {
        let ran = self.run_args(arguments);
        assert_eq!(ran.code, 0, "k2v-cli {arguments:?}: {ran:?}");
        ran
    }

    /// Starts it; its output is read by the test.
    pub(crate) fn start(&self, arguments: &[&str]) -> Process {
        self.start_with_input(arguments, Stdio::null())
    }

    pub(crate) fn start_with_input(&self, arguments: &[&str], input: Stdio) -> Process {
        let mut command = Command::new(binary());
        self.prepare(command.args(arguments));
        Process::spawn(
            command
                .stdin(input)
                .stdout(Stdio::piped())
                .stderr(Stdio::null()),
        )
    }

    /// Gives a command this program's environment and directory.
    pub(crate) fn exports(&self) -> String {
        let lines = self
            .environment
            .iter()
            .map(|(name, value)| format!("export {name}='{value}'\n"));
        let path = binary()
            .parent()
            .expect("the program is in a directory")
            .display();
        lines
            .chain([format!("export PATH='{path}':\"$PATH\"\n")])
            .collect()
    }

    fn finish(&self, mut command: Command, input: &[u8]) -> Ran {
        self.prepare(&mut command);
        let ran = run_with_input(command, input, TIMEOUT);
        self.check_that_no_secret_shows(&ran);
        ran
    }

    fn prepare(&self, command: &mut Command) {
        let path = binary()
            .parent()
            .expect("the program is in a directory")
            .display();
        let outer = std::env::var("PATH").unwrap_or_default();
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
            .env_clear()
            .envs(self.environment.iter().cloned())
            .env("PATH", format!("{path}:{outer}"));
    }

    /// Checked after every run: the output holds no secret.
    fn check_that_no_secret_shows(&self, ran: &Ran) {
        let secrets = self
            .environment
            .iter()
            .filter(|(name, _)| name.contains("SECRET"));
        for (_, secret) in secrets.filter(|(_, secret)| !secret.is_empty()) {
            assert!(!ran.err.contains(secret), "the secret is printed: {ran:?}");
            assert!(
                !String::from_utf8_lossy(&ran.out).contains(secret),
                "the secret is printed: {ran:?}"
            );
        }
    }
}

/// The command line.
pub(crate) fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(built)
}

/// `cargo test --workspace` has built the program. If it is missing, or older than its sources, it
/// is built here.
fn built() -> PathBuf {
    let directory = Path::new(env!("CARGO_BIN_EXE_troupe"))
        .parent()
        .expect("a program is in a folder");
    let binary = directory.join("k2v-cli");
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("client");
    let newest = [
        "rust/src",
        "cli/src",
        "copy/src",
        "local_copy/src",
        "shell_word/src",
    ]
    .iter()
    .map(|folder| newest_below(&client.join(folder)))
    .max();
    if fs::metadata(&binary)
        .and_then(|found| found.modified())
        .is_ok_and(|built| Some(built) >= newest)
    {
        return binary;
    }
    let mut build = Command::new(env!("CARGO"));
    build
        .current_dir(&client)
        .args(["build", "--workspace", "--bin", "k2v-cli"]);
    let folder = directory
        .file_name()
        .expect("the folder has the profile's name");
    build.arg("--profile").arg(if folder == "debug" {
        "test".as_ref()
    } else {
        folder
    });
    build.arg("--target-dir").arg(
        directory
            .parent()
            .expect("profiles are in the target directory"),
    );
    assert!(
        build.status().expect("cargo runs").success(),
        "k2v-cli builds"
    );
    binary
}

fn newest_below(directory: &Path) -> SystemTime {
    let entries = fs::read_dir(directory)
        .expect("the source is there")
        .flatten();
    let times = entries.map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => newest_below(&entry.path()),
        _ => entry
            .metadata()
            .and_then(|found| found.modified())
            .expect("files have times"),
    });
    times.max().unwrap_or(SystemTime::UNIX_EPOCH)
}
