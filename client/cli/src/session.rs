//! The context of every command: the connection, the standard output and the terminal.

use crate::connection::{
    self, Connection, ConnectionOptions, NAMES, Origin, ShortConnectionOptions,
};
use crate::failure::Failure;
use crate::output::{ColorChoice, Format, Out};
use crate::terminal::Terminal;
use clap::Args;
use k2v_client::Bucket;

/// The context of one `k2v-cli` invocation: the global options, the standard error and the standard
/// output.
pub(crate) struct Session {
    pub(crate) globals: Globals,
    pub(crate) terminal: Terminal,
    pub(crate) out: Out,
}

impl Session {
    pub(crate) fn new(globals: Globals) -> Self {
        globals.color.apply();
        let terminal = Terminal::new(globals.quiet, globals.output.is_some_and(Format::is_json));
        let out = Out::new(globals.output);
        Self {
            globals,
            terminal,
            out,
        }
    }

    pub(crate) fn connection(&self) -> Result<Connection, Failure> {
        let options = self.globals.options.or_short(&self.globals.short);
        let terminal = self.terminal;
        let resolved =
            connection::resolve(&options, NAMES, &connection::environment, &mut |remark| {
                terminal.remark(&remark);
            })?;
        refuse_empty_variables(&resolved)?;
        self.debug(&resolved);
        Ok(resolved)
    }

    pub(crate) fn bucket(&self) -> Result<Bucket, Failure> {
        let connection = self.connection()?;
        let name = connection.bucket_name()?;
        Ok(connection.client()?.bucket(name))
    }

    /// Returns the configured bucket, with a client that keeps retrying while the server is down,
    /// and retries every write.
    ///
    /// Use this only where a retry is harmless: `export` only reads, and `import` compares the
    /// stored value before it writes.
    pub(crate) fn persistent_bucket(&self) -> Result<Bucket, Failure> {
        let connection = self.connection()?;
        let name = connection.bucket_name()?;
        Ok(connection.persistent_client()?.bucket(name))
    }

    fn debug(&self, resolved: &Connection) {
        if !self.globals.debug {
            return;
        }
        let line = |what: &str, value: &str, origin: Origin| {
            self.terminal
                .remark(&format!("debug: {what} is {value}, {}", origin.describe()));
        };
        line(
            "the endpoint",
            &resolved.endpoint.value,
            resolved.endpoint.origin,
        );
        line("the region", &resolved.region.value, resolved.region.origin);
        line("the key id", &resolved.key_id.value, resolved.key_id.origin);
        line("the secret", "set", resolved.secret.origin);
        if let Some(bucket) = &resolved.bucket {
            line("the bucket", &bucket.value, bucket.origin);
        }
    }
}

/// Fails if an environment variable for the profile, URL, endpoint or bucket is empty and the
/// setting has fallen back to the default profile.
///
/// An empty variable normally counts as unset. But with an empty `$name`,
/// `K2V_BUCKET=$name k2v-cli rm …` must not delete from the default profile's bucket.
fn refuse_empty_variables(resolved: &Connection) -> Result<(), Failure> {
    let endpoint = Some(resolved.endpoint.origin);
    let bucket = resolved.bucket.as_ref().map(|bucket| bucket.origin);
    for (name, origin) in [
        (NAMES.profile, endpoint),
        (NAMES.url, endpoint),
        (NAMES.endpoint, endpoint),
        (NAMES.bucket, bucket),
    ] {
        if connection::is_empty(name) && origin == Some(Origin::DefaultProfile) {
            let message =
                format!("{name} is empty: give it a value, or unset it to use the default profile");
            return Err(Failure::Settings(message));
        }
    }
    Ok(())
}

/// The global options. They may precede any command, and their long forms may also follow it.
#[derive(Debug, Default, Args)]
pub(crate) struct Globals {
    #[command(flatten)]
    pub(crate) options: ConnectionOptions,
    #[command(flatten)]
    pub(crate) short: ShortConnectionOptions,

    /// The output format [default: depends on the command]; with json and jsonl, a failure is a
    /// JSON object on the standard error
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        value_name = "FORMAT",
        help_heading = "Output"
    )]
    pub(crate) output: Option<Format>,
    /// When to use colours; respects `NO_COLOR`
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "WHEN",
        default_value = "auto",
        help_heading = "Output"
    )]
    color: ColorChoice,
    /// Hide progress bars and informational messages; errors are still printed
    #[arg(short, long, global = true, help_heading = "Output")]
    quiet: bool,
    /// Print the source of each setting, and all causes of an error; secrets stay hidden
    #[arg(long, global = true, help_heading = "Output")]
    pub(crate) debug: bool,
}
