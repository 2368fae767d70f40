//! Logging to standard error, at `info` unless `RUST_LOG` or `TROUPE_LOG` sets another level.
//!
//! ```text
//! text            [2030-03-31T12:00:00Z WARN  troupe::http] slow request call=InsertItem status=204
//! journald        <4>troupe::http: slow request call=InsertItem status=204
//! JSON            {"time":"2030-03-31T12:00:00.000Z","level":"warn","target":"troupe::http","message":"slow request","call":"InsertItem","status":204}
//! ```
//!
//! Under journald a line carries its priority instead of a time, which journald notes itself. `TROUPE_LOG_FORMAT=json` asks for
//! the last form, there as well. A line that is written on behalf of a request gets the fields `request` and `traceparent`.

mod limiter;
mod limits;
mod writer;

use env_logger::{Builder, Env, Logger, Target, WriteStyle};
use limiter::{Limiter, Site, Suppressed};
use log::kv::{Error, Key, Source, Value, VisitSource};
use log::{Level, LevelFilter, Log, Metadata, Record};
use serde_json::{Map, json};
use std::fmt::Write as _;
use std::io::{IsTerminal, Write, stderr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use troupe_audit::{AUDIT_TARGET, DETAILS_FIELD};
use troupe_base::clock::wall_now;
use troupe_base::request_context::{RequestContext, current_account};
use troupe_config::variable;
use writer::LogWriter;

/// The default filter: this program's lines and the HTTP server's warnings. Malformed HTTP is not logged, because any
/// client could fill the log with it.
const FILTER_DEFAULT: &str = "info,actix_server=warn,actix_http=off";

/// Starts logging, once. Needs a runtime, which ends the windows of the rate limit.
pub(crate) fn start() {
    let filter = variable("RUST_LOG").or_else(|| variable("TROUPE_LOG"));
    let filter = filter.unwrap_or_else(|| FILTER_DEFAULT.to_owned());
    let format = variable("TROUPE_LOG_FORMAT").unwrap_or_default();
    let mut builder = Builder::from_env(Env::default());
    let dropped = Arc::new(AtomicU64::new(0));
    // Without another thread, each thread writes its own lines.
    let writer = LogWriter::start(stderr(), Arc::clone(&dropped));
    builder.filter_module(AUDIT_TARGET, LevelFilter::Info);
    builder.parse_filters(&filter).target(writer.map_or(Target::Stderr, |to| Target::Pipe(Box::new(to))));
    if stderr().is_terminal() && variable("NO_COLOR").is_none() {
        builder.write_style(WriteStyle::Always);
    }
    if format == "json" {
        builder.format(|out, record| writeln!(out, "{}", json_line(record)));
    } else if journal_reads_stderr() {
        builder.format(|out, record| {
            let (priority, target) = (priority(record.level()), record.target());
            // journald would take the text after a line break for a line of its own.
            let text = format!("{}{}", record.args(), Fields::of(record).text).replace(['\n', '\0'], " ");
            writeln!(out, "<{priority}>{target}: {text}")
        });
    }
    let output = builder.build();
    log::set_max_level(output.filter());
    if log::set_boxed_logger(Box::new(LimitedLogger { output, limiter: Mutex::default(), dropped })).is_ok() {
        actix_rt::spawn(troupe_base::job::every(limits::WINDOW, async || log::logger().flush()));
    }
    if !["", "text", "json"].contains(&format.as_str()) {
        log::warn!("TROUPE_LOG_FORMAT is `{format}`: it can be `text` or `json`");
    }
}

/// Limits the lines at `info` and above. An operator who asks for `debug` gets all of those.
struct LimitedLogger {
    output: Logger,
    limiter: Mutex<Limiter>,
    /// Lines that standard error did not take in time, and that were not reported yet.
    dropped: Arc<AtomicU64>,
}

impl LimitedLogger {
    fn limiter(&self) -> MutexGuard<'_, Limiter> {
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self, record: &Record<'_>) -> bool {
        let (module, level) = (record.module_path_static().unwrap_or_default(), record.level());
        if level > Level::Info || module == AUDIT_TARGET {
            return true;
        }
        let text = format!("{}{}", record.args(), Fields::of(record).text);
        let user = current_account().filter(|account| account.is_user());
        self.limiter().admit(Site { module, line: record.line().unwrap_or(0), level }, user, text)
    }
}

impl Log for LimitedLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.output.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // The limit looks at a line without the request's id, with which no two lines would be equal.
        if !self.output.matches(record) || !self.admit(record) {
            return;
        }
        match RequestContext::current().filter(|context| !context.ids().is_empty()) {
            Some(context) => {
                let fields = WithRequest { fields: record.key_values(), context };
                self.output.log(&record.to_builder().key_values(&fields).build());
            }
            None => self.output.log(record),
        }
    }

    /// Ends the window, and writes how many lines it left out.
    fn flush(&self) {
        let suppressed = self.limiter().end_window();
        for (site, Suppressed { count, last }) in suppressed {
            let message = format_args!("{count} similar lines were left out, the last one: {last}");
            self.output.log(&Record::builder().level(site.level).target(site.module).args(message).build());
        }
        let dropped = self.dropped.load(Ordering::Relaxed);
        if dropped > 0 {
            let message = format_args!("{dropped} lines were lost, because standard error was blocked");
            self.output
                .log(&Record::builder().level(Level::Warn).target(module_path!()).args(message).build());
            // If this line was dropped too, the count stays for the next window.
            let _ = self.dropped.compare_exchange(dropped, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

/// The fields of a line, after those of the request that it was written for.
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

/// The priorities of syslog, which journald reads at the beginning of a line (sd-daemon(3)).
fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

/// Whether standard error is the very stream that systemd has named in `JOURNAL_STREAM`, and not redirected since.
fn journal_reads_stderr() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else { return false };
    let Ok(status) = rustix::fs::fstat(stderr().as_fd()) else { return false };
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
        // It fails only if the visitor does.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_for_programs_is_one_object_with_a_field_for_each_part() {
        let fields = [("call", Value::from("Read\"Item")), ("status", Value::from(503_u64))];
        let mut builder = Record::builder();
        let builder = builder.level(Level::Warn).target("troupe::http").key_values(&fields);
        let line = json_line(&builder.args(format_args!("two\nlines")).build());
        assert!(!line.to_string().contains('\n'));
        let time = line["time"].as_str().unwrap();
        assert!(time.parse::<jiff::Timestamp>().is_ok(), "{time}");
        let said = [&line["level"], &line["target"], &line["message"], &line["call"], &line["status"]];
        assert_eq!(json!(said), json!(["warn", "troupe::http", "two\nlines", "Read\"Item", 503]));
    }
}
