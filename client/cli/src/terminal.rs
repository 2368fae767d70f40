//! Messages, progress bars and prompts. All go to the standard error, so that results stay clean.

use crate::failure::Failure;
#[cfg(unix)]
use crate::failure::Sentence;
use crate::output::{stderr_width, style, text, wrap};
use futures_util::TryStreamExt;
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use k2v_client::{Bucket, Error, KeyRange};
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::time::Duration;

/// The standard error of a command, with its verbosity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terminal {
    is_quiet: bool,
    /// Whether a program reads the standard error. It then holds one JSON object if the command
    /// fails, and nothing else.
    is_json: bool,
    is_interactive: bool,
    has_colours: bool,
}

impl Terminal {
    pub(crate) fn new(is_quiet: bool, is_json: bool) -> Self {
        let stderr = io::stderr();
        Self {
            is_quiet: is_quiet || is_json,
            is_json,
            is_interactive: io::stdin().is_terminal() && stderr.is_terminal(),
            has_colours: anstream::AutoStream::choice(&stderr) != anstream::ColorChoice::Never,
        }
    }

    /// Whether a user can answer a prompt.
    pub(crate) fn is_interactive(self) -> bool {
        self.is_interactive
    }

    /// Prints an informational line.
    pub(crate) fn remark(self, text: &str) {
        if !self.is_quiet {
            self.print_line(text);
        }
    }

    /// Prints the errors that a waiting command outlasts.
    #[cfg(unix)]
    pub(crate) fn interruptions(self) -> impl Fn(&Error) + Send + Sync + 'static {
        move |error| self.remark(&format!("going on after an error: {}", Sentence(error)))
    }

    /// Prints why the command failed, and the next step.
    pub(crate) fn failure(self, failure: &Failure) {
        if self.is_json {
            if let Ok(json) = serde_json::to_string(&failure.to_json()) {
                self.print_line(&text::printable_json(&json));
            }
            return;
        }
        self.error(&failure.to_string());
        if let Some(hint) = failure.hint() {
            self.print_labelled("hint", style::KEY, &hint);
        }
    }

    /// Prints an error that does not end the command.
    pub(crate) fn error(self, text: &str) {
        if !self.is_json {
            self.print_labelled("error", style::BAD, text);
        }
    }

    /// Prints a text after its label, wrapped to the terminal's width.
    fn print_labelled(self, label: &str, style: anstyle::Style, text: &str) {
        let head = if self.has_colours {
            format!("{style}{label}{style:#}")
        } else {
            label.to_owned()
        };
        let width = io::stderr().is_terminal().then(stderr_width);
        let text = format!("{label}: {text}");

        // An indented line is a command, which would not survive being copied with line breaks.
        let wrapped = |line: &str| wrap(line, width.filter(|_| !line.starts_with("  ")));
        let text = Vec::from_iter(text.lines().flat_map(wrapped)).join("\n");
        self.print_line(&text.replacen(label, &head, 1));
    }

    /// A closed standard error is not an error.
    fn print_line(self, text: &str) {
        let _ = writeln!(io::stderr(), "{text}");
    }

    /// Asks for confirmation of a destructive action. Only for a terminal that [is
    /// interactive](Self::is_interactive).
    pub(crate) fn confirm(self, question: &str) -> Result<(), Failure> {
        let answer = ask(&format!("{question} [y/N] "))?;
        match answer.to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::other(
                "nothing was done: the question was not answered with yes",
            )),
        }
    }

    /// A progress bar of bytes, or a counter if their total is not known.
    pub(crate) fn byte_bar(self, total: Option<u64>) -> ProgressBar {
        let template = match total {
            Some(_) => {
                "{wide_bar} {binary_bytes}/{binary_total_bytes}, {binary_bytes_per_sec}, {eta} left"
            }
            None => "{spinner} {binary_bytes}, {binary_bytes_per_sec}, {elapsed} so far",
        };
        self.progress(total, template)
    }

    /// A counter of items whose total is not known.
    pub(crate) fn counter(self) -> ProgressBar {
        self.progress(
            None,
            "{spinner} {human_pos} items, {rate}, {elapsed} so far",
        )
    }

    /// Whether a progress bar would be visible, so that it is worth computing its total.
    fn shows_progress(self) -> bool {
        !self.is_quiet && io::stderr().is_terminal()
    }

    fn progress(self, total: Option<u64>, template: &str) -> ProgressBar {
        if !self.shows_progress() {
            return ProgressBar::hidden();
        }
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr());
        bar.enable_steady_tick(Duration::from_millis(250));
        if let Ok(style) = ProgressStyle::with_template(template) {
            // The library's own `per_sec` has four decimals.
            bar.set_style(style.with_key(
                "rate",
                |state: &ProgressState, out: &mut dyn fmt::Write| {
                    let _ = write!(out, "{}/s", HumanCount(state.per_sec() as u64));
                },
            ));
        }
        bar
    }
}

/// Asks a question and waits for a line.
pub(crate) fn ask(question: &str) -> Result<String, Failure> {
    let mut stderr = io::stderr();
    write!(stderr, "{question}")
        .and_then(|()| stderr.flush())
        .map_err(Failure::io("ask a question"))?;
    let mut answer = String::new();
    io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(Failure::io("read an answer"))?;
    Ok(answer.trim().to_owned())
}

/// A progress bar sized by the bucket's item count. The index is read only if the bar is visible.
pub(crate) async fn bar(
    terminal: Terminal,
    bucket: &Bucket,
    prefix: Option<&str>,
) -> Result<ProgressBar, Error> {
    if !terminal.shows_progress() {
        return Ok(ProgressBar::hidden());
    }
    let mut range = KeyRange::all();
    range.prefix = prefix.map(str::to_owned);
    let partitions = bucket.partitions().range(range);
    let items = partitions.try_fold(0_u64, async |sum, partition| {
        Ok(sum.saturating_add(partition.entries))
    });
    Ok(terminal.progress(
        Some(items.await?),
        "{wide_bar} {human_pos}/{human_len} items, {rate}, {eta} left",
    ))
}

/// The largest value that is read into memory. It exceeds any server's limit, so that the server
/// can report its own.
const VALUE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The content of a file, or of the standard input for `-`.
pub(crate) fn read_input(path: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let doing = || {
        if path == "-" {
            "read the standard input".into()
        } else {
            format!("read {path}")
        }
    };

    let read = if path == "-" {
        io::stdin()
            .lock()
            .take(VALUE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes))
    };
    let length = read.map_err(Failure::io(doing()))?;

    if length as u64 > VALUE_BYTES_MAX {
        return Err(Failure::usage(format!(
            "a value of more than {VALUE_BYTES_MAX} bytes is too long for K2V"
        )));
    }
    Ok(bytes)
}
