//! Logging to standard error, at `info` unless `RUST_LOG` or `TROUPE_LOG` sets another level.
//!
//! ```text
//! text            [2030-03-31T12:00:00Z WARN  troupe::http] slow request call=InsertItem status=204
//! journald        <4>troupe::http: slow request call=InsertItem status=204
//! JSON            {"time":"2030-03-31T12:00:00.000Z","level":"warn","target":"troupe::http","message":"slow request","call":"InsertItem","status":204}
//! ```
//!
//! Under journald, a line has a priority instead of a time, because journald records the time
//! itself. `TROUPE_LOG_FORMAT=json` selects JSON, also under journald. A line that is logged while
//! handling a request gets the fields `request` and `traceparent`.

use env_logger::{Builder, Env, Logger, Target, WriteStyle};
use log::kv::{Error, Key, Source, Value, VisitSource};
use log::{Level, LevelFilter, Log, Metadata, Record};
use serde_json::{Map, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IsTerminal, Write, stderr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use troupe_audit::{AUDIT_TARGET, DETAILS_FIELD, IS_LOG_FAILING, LOST_LOG_LINES};
use troupe_base::clock::wall_now;
use troupe_base::lock;
use troupe_base::request_context::{RequestContext, current_tenant};
use troupe_base::tenant::Tenant;
use troupe_config::variable;

/// The default log filter: `info` and above, but only warnings and errors from the HTTP server.
/// Malformed HTTP requests are not logged, because any client could fill the log with them.
const FILTER_DEFAULT: &str = "info,actix_server=warn,actix_http=off";

/// Installs the global logger, unless one is already installed. Must be called inside an async
/// runtime, because it spawns a task that periodically ends the rate limiter's window.
pub(crate) fn start() {
    let filter = variable("RUST_LOG").or_else(|| variable("TROUPE_LOG"));
    let filter = filter.unwrap_or_else(|| FILTER_DEFAULT.to_owned());
    let format = variable("TROUPE_LOG_FORMAT").unwrap_or_default();

    let mut builder = Builder::from_env(Env::default());
    let dropped = Arc::new(AtomicU64::new(0));
    // If the writer thread cannot be started, each thread writes to standard error directly.
    let writer = LogWriter::start(stderr(), Arc::clone(&dropped));
    builder.filter_module(AUDIT_TARGET, LevelFilter::Info);
    builder
        .parse_filters(&filter)
        .target(writer.map_or(Target::Stderr, |to| Target::Pipe(Box::new(to))));
    if stderr().is_terminal() && variable("NO_COLOR").is_none() {
        builder.write_style(WriteStyle::Always);
    }

    if format == "json" {
        builder.format(|out, record| writeln!(out, "{}", json_line(record)));
    } else if journal_reads_stderr() {
        builder.format(|out, record| {
            let priority = priority(record.level());
            let target = record.target();
            // Replace line breaks, because journald would treat the text after one as a separate
            // entry.
            let text =
                format!("{}{}", record.args(), Fields::of(record).text).replace(['\n', '\0'], " ");
            writeln!(out, "<{priority}>{target}: {text}")
        });
    }

    let output = builder.build();
    log::set_max_level(output.filter());
    let logger = LimitedLogger {
        output,
        limiter: Mutex::default(),
        dropped,
    };
    let is_first_start = log::set_boxed_logger(Box::new(logger)).is_ok();
    if is_first_start {
        actix_rt::spawn(troupe_base::job::every(WINDOW, async || {
            log::logger().flush();
        }));
    }

    if !["", "text", "json"].contains(&format.as_str()) {
        log::warn!("TROUPE_LOG_FORMAT is `{format}`: it can be `text` or `json`");
    }
    if troupe_base::platform::IS_PORTABLE {
        log::warn!("this build runs the portable code, for development: production needs Linux");
    }
    if cfg!(debug_assertions) {
        log::warn!(
            "this build is not optimised: for production, build with `--release --features jemalloc`"
        );
    }
}

/// A logger that rate-limits lines at `info` and above. Audit lines and lines at `debug` or `trace`
/// are never rate-limited.
struct LimitedLogger {
    output: Logger,
    limiter: Mutex<Limiter>,
    /// The number of lines that were dropped because standard error was blocked, and whose loss has
    /// not been logged yet.
    dropped: Arc<AtomicU64>,
}

impl LimitedLogger {
    fn limiter(&self) -> MutexGuard<'_, Limiter> {
        lock(&self.limiter)
    }

    fn admit(&self, record: &Record<'_>) -> bool {
        let module = record.module_path_static().unwrap_or_default();
        let level = record.level();
        if level > Level::Info || module == AUDIT_TARGET {
            return true;
        }
        let text = format!("{}{}", record.args(), Fields::of(record).text);
        let user = current_tenant().filter(|tenant| tenant.is_user());
        self.limiter().admit(
            Site {
                module,
                line: record.line().unwrap_or(0),
                level,
            },
            user,
            text,
        )
    }
}

impl Log for LimitedLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.output.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // Apply the rate limit before adding the request id, which would make every line unique.
        if !self.output.matches(record) || !self.admit(record) {
            return;
        }
        match RequestContext::current().filter(|context| !context.ids().is_empty()) {
            Some(context) => {
                let fields = WithRequest {
                    fields: record.key_values(),
                    context,
                };
                self.output
                    .log(&record.to_builder().key_values(&fields).build());
            }
            None => self.output.log(record),
        }
    }

    /// Ends the rate limiter's current window, and logs how many lines were suppressed or dropped.
    fn flush(&self) {
        let suppressed = self.limiter().end_window();
        for (site, Suppressed { count, last }) in suppressed {
            let message = format_args!("{count} similar lines were left out, the last one: {last}");
            self.output.log(
                &Record::builder()
                    .level(site.level)
                    .target(site.module)
                    .args(message)
                    .build(),
            );
        }

        let dropped = self.dropped.load(Ordering::Relaxed);
        if dropped > 0 {
            let message = format_args!(
                "{dropped} lines were lost, because standard error was blocked or full"
            );
            self.output.log(
                &Record::builder()
                    .level(Level::Warn)
                    .target(module_path!())
                    .args(message)
                    .build(),
            );
            // If this warning was dropped too, the count has changed and is kept for the next
            // window.
            let _ = self
                .dropped
                .compare_exchange(dropped, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

/// The key-value fields of a log line, preceded by the `request` and `traceparent` fields of the
/// current request.
struct WithRequest<'f> {
    fields: &'f dyn Source,
    context: RequestContext,
}

impl Source for WithRequest<'_> {
    fn visit<'kvs>(&'kvs self, visitor: &mut dyn VisitSource<'kvs>) -> Result<(), Error> {
        visitor.visit_pair("request".into(), Value::from_display(self.context.ids()))?;
        if let Some(traceparent) = self.context.traceparent() {
            visitor.visit_pair("traceparent".into(), traceparent.into())?;
        }
        self.fields.visit(visitor)
    }
}

/// Returns the syslog priority for `level`. journald reads the priority from the beginning of a
/// line (sd-daemon(3)).
fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

/// Returns whether standard error is connected to journald: it must be the stream that systemd has
/// named in `JOURNAL_STREAM`, and must not have been redirected since.
fn journal_reads_stderr() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let Ok(status) = rustix::fs::fstat(stderr().as_fd()) else {
        return false;
    };
    named == format!("{}:{}", status.st_dev, status.st_ino)
}

fn json_line(record: &Record<'_>) -> serde_json::Value {
    let now_ms = i64::try_from(wall_now().0).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(now_ms).unwrap_or(jiff::Timestamp::MAX);
    let mut line = json!({
        "time": format!("{time:.3}"),
        "level": record.level().as_str().to_ascii_lowercase(),
        "target": record.target(),
        "message": record.args().to_string(),
    });
    if let Some(line) = line.as_object_mut() {
        line.extend(Fields::of(record).json);
    }
    line
}

/// The key-value fields of a log line.
#[derive(Default)]
struct Fields {
    text: String,
    json: Map<String, serde_json::Value>,
}

impl Fields {
    fn of(record: &Record<'_>) -> Fields {
        let mut fields = Fields::default();
        // `visit` fails only if the visitor fails, and this visitor never does.
        let _ = record.key_values().visit(&mut fields);
        fields
    }
}

impl<'kvs> VisitSource<'kvs> for Fields {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), Error> {
        // Writing into a string cannot fail.
        let _ = write!(self.text, " {key}={value}");
        let value = match value.to_u64() {
            Some(number) => json!(number),
            None if key.as_str() == DETAILS_FIELD => value.to_string().parse().unwrap_or_default(),
            None => json!(value.to_string()),
        };
        self.json.insert(key.to_string(), value);
        Ok(())
    }
}

/// Identifies a log statement in the source code, for rate limiting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Site {
    module: &'static str,
    line: u32,
    level: Level,
}

/// The number of lines from one log statement that were suppressed in the current window, and the
/// text of the last such line.
#[derive(Default, PartialEq, Eq, Debug)]
struct Suppressed {
    count: u64,
    last: String,
}

/// The log's rate limiter. It tracks the lines that each log statement has written or had
/// suppressed in the current window.
#[derive(Default)]
struct Limiter {
    hasher: RandomState,
    /// For each log statement, the hash of every line written in this window, and the user of
    /// temporary credentials whose request caused the line, if any.
    written: BTreeMap<Site, Vec<(u64, Option<Tenant>)>>,
    suppressed: BTreeMap<Site, Suppressed>,
}

impl Limiter {
    /// Records a line from the log statement `site`. Returns `true` if the line should be written,
    /// and `false` if it exceeds a rate limit.
    fn admit(&mut self, site: Site, user: Option<Tenant>, text: String) -> bool {
        let hash = self.hasher.hash_one(&text);
        let written = self.written.entry(site).or_default();
        let equal = written.iter().filter(|(earlier, _)| *earlier == hash);
        let of_user = written
            .iter()
            .filter(|(_, earlier)| user.is_some() && *earlier == user)
            .count();
        let lines_max = if user.is_some() && of_user == 0 {
            FIRST_LINES_MAX
        } else {
            SITE_LINES_MAX
        };

        if written.len() < lines_max && equal.count() < EQUAL_LINES_MAX && of_user < USER_LINES_MAX
        {
            written.push((hash, user));
            return true;
        }

        let suppressed = self.suppressed.entry(site).or_default();
        *suppressed = Suppressed {
            count: suppressed.count + 1,
            last: text,
        };
        false
    }

    /// Starts a new window, and returns the counts of the lines that were suppressed in the
    /// previous window.
    fn end_window(&mut self) -> BTreeMap<Site, Suppressed> {
        std::mem::take(self).suppressed
    }
}

/// Passes log lines to a background thread, so that a blocked output cannot stall the node. Each
/// call of `write` must contain one line.
///
/// While the output keeps up, `write` returns only after the line is written, so that a crash loses
/// no line. Otherwise lines are queued, and are dropped if the queue is full.
struct LogWriter {
    lines: Sender<Vec<u8>>,
    /// Receives a message for each line that the background thread has written.
    written: Receiver<()>,
    queued: usize,
    dropped: Arc<AtomicU64>,
}

impl LogWriter {
    /// Starts the background thread that writes to `output`. The writer increments `dropped` for
    /// each line that it drops because the queue is full.
    fn start(
        mut output: impl Write + Send + 'static,
        dropped: Arc<AtomicU64>,
    ) -> io::Result<LogWriter> {
        let (lines, queue) = channel::<Vec<u8>>();
        let (confirm, written) = channel();
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || {
                for line in queue {
                    write_with_retries(&mut output, &line);
                    // Ignore the error: the `LogWriter` may have been dropped.
                    let _ = confirm.send(());
                }
            })?;
        Ok(LogWriter {
            lines,
            written,
            queued: 0,
            dropped,
        })
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queued -= self.written.try_iter().count();
        if self.queued >= QUEUED_LINES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            LOST_LOG_LINES.fetch_add(1, Ordering::Relaxed);
            IS_LOG_FAILING.store(true, Ordering::Relaxed);
            return Ok(line.len());
        }
        self.lines
            .send(line.to_vec())
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        let is_out = self.queued == 0 && self.written.recv_timeout(WRITE_TIMEOUT).is_ok();
        self.queued += usize::from(!is_out);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes all of `rest` to `output`, retrying indefinitely after errors. A failing output, such as
/// a file on a full disk, therefore behaves like a blocked output.
fn write_with_retries(output: &mut impl Write, mut rest: &[u8]) {
    while !rest.is_empty() {
        let written = output.write(rest).unwrap_or(0);
        rest = &rest[written..];
        IS_LOG_FAILING.store(written == 0, Ordering::Relaxed);
        if written == 0 {
            std::thread::sleep(WRITE_TIMEOUT);
        }
    }
}

/// The length of the time window to which the log's rate limits apply.
const WINDOW: Duration = Duration::from_secs(60);

/// The maximum number of lines from one log statement per window. It allows one line about each
/// node of a large cluster.
const SITE_LINES_MAX: usize = 100;

/// The maximum number of identical lines from one log statement per window. A few lines show that a
/// problem recurs, and leave room for lines about other causes.
const EQUAL_LINES_MAX: usize = 5;

/// The maximum number of lines from one log statement per window for one user of temporary
/// credentials, so that one user cannot crowd out the lines of other users.
const USER_LINES_MAX: usize = 10;

/// A higher limit that replaces [`SITE_LINES_MAX`] for each user's first line from a log statement
/// in a window, so that a few users together cannot crowd out the lines of other users.
const FIRST_LINES_MAX: usize = 1000;

/// How long a thread waits for its log line to be written. After a timeout, no thread waits until
/// the output has caught up. This is also the delay before a failed write is retried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of log lines that are queued while the output is blocked. Further lines are
/// dropped. The rate limits keep a node below this number in most minutes.
const QUEUED_LINES_MAX: usize = 4096;

#[cfg(test)]
mod tests;
