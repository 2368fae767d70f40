//! Messages, progress bars and prompts. They are written to the standard error, so that the
//! standard output contains only results.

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

/// Prints messages, prompts and progress bars to the standard error, respecting `--quiet` and JSON
/// output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terminal {
    is_quiet: bool,
    /// Whether JSON output was requested. If so, the standard error contains one JSON object if the
    /// command fails, and nothing else.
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

    /// Returns whether a user can answer a prompt: both the standard input and the standard error
    /// are terminals.
    pub(crate) fn is_interactive(self) -> bool {
        self.is_interactive
    }

    /// Prints an informational line, unless `--quiet` or JSON output is set.
    pub(crate) fn remark(self, text: &str) {
        if !self.is_quiet {
            self.print_line(text);
        }
    }

    /// Returns a callback that prints each error after which a waiting command continues.
    #[cfg(unix)]
    pub(crate) fn interruptions(self) -> impl Fn(&Error) + Send + Sync + 'static {
        move |error| self.remark(&format!("going on after an error: {}", Sentence(error)))
    }

    /// Prints the error that ended the command, and a hint about what to do next if there is one.
    /// With JSON output, prints one JSON object instead.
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

    /// Prints `label: text` to the standard error, with the label in `style`, wrapped to the
    /// terminal's width.
    fn print_labelled(self, label: &str, style: anstyle::Style, text: &str) {
        let head = if self.has_colours {
            format!("{style}{label}{style:#}")
        } else {
            label.to_owned()
        };
        // A line break within the quoted word of a suggested command would change the word.
        let has_quoted_word = [" '", "='", "\"$"].iter().any(|start| text.contains(start));
        let width = (io::stderr().is_terminal() && !has_quoted_word).then(stderr_width);
        let text = format!("{label}: {text}");

        // Do not wrap an indented line: it is a command for the user to copy, and line breaks would
        // corrupt it.
        let wrapped = |line: &str| wrap(line, width.filter(|_| !line.starts_with("  ")));
        let text = Vec::from_iter(text.lines().flat_map(wrapped)).join("\n");
        self.print_line(&text.replacen(label, &head, 1));
    }

    /// Writes a line to the standard error. Ignores write errors, such as a closed pipe.
    fn print_line(self, text: &str) {
        let _ = writeln!(io::stderr(), "{text}");
    }

    /// Asks the user to confirm a destructive action, and fails unless the answer is `y` or `yes`.
    /// Call this only if the terminal [is interactive](Self::is_interactive).
    pub(crate) fn confirm(self, question: &str) -> Result<(), Failure> {
        let answer = ask(&format!("{question} [y/N] "))?;
        match answer.to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::other(
                "nothing was done: the question was not answered with yes",
            )),
        }
    }

    /// Creates a progress bar that counts bytes, or a spinner with a byte count if `total` is
    /// `None`.
    pub(crate) fn byte_bar(self, total: Option<u64>) -> ProgressBar {
        let template = match total {
            Some(_) => {
                "{wide_bar} {binary_bytes}/{binary_total_bytes}, {binary_bytes_per_sec}, {eta} left"
            }
            None => "{spinner} {binary_bytes}, {binary_bytes_per_sec}, {elapsed} so far",
        };
        self.progress(total, template)
    }

    /// Creates a progress spinner that counts items, for when the total is unknown.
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
            // Define a `rate` key, because the `per_sec` key of `indicatif` prints four decimals.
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

/// Prints `question` to the standard error, and returns the next line of the standard input,
/// trimmed.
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

/// Creates a progress bar whose total is the number of items in the partitions whose keys start
/// with `prefix`. Reads the bucket's index only if the bar will be visible.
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
    let partitions = bucket.partitions().receipts().range(range);
    let items = partitions.try_fold(0_u64, async |sum, partition| {
        Ok(sum.saturating_add(partition.entries))
    });
    Ok(terminal.progress(
        Some(items.await?),
        "{wide_bar} {human_pos}/{human_len} items, {rate}, {eta} left",
    ))
}

/// The size limit for a value read from a file or the standard input. It is higher than any
/// server's limit, so that an oversized value normally gets the server's error, which states the
/// real limit.
pub(crate) const VALUE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Reads the file at `path`, or the standard input if `path` is `-`. Fails if the content exceeds
/// `VALUE_BYTES_MAX`.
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
