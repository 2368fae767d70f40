//! `conflicts` lists the items that have concurrent values, and `resolve` replaces an item's
//! concurrent values with a single value.

use super::{ExpiryOptions, conflict};
use crate::encoding::read_text;
use crate::failure::Failure;
use crate::output::{
    Cell, Column, Line, Row, conflict_preview, count, key, list, preview, short_key, sorted, style,
};
use crate::session::Session;
use crate::{connection, shell, terminal};
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use k2v_client::{BatchInsert, BatchRead, Bucket, Entry, Error, Expiry, Item, Value};
use k2v_copy::{Change, OnRefusal, WriteFailure, Writer, read_all};
use serde::Serialize;
use std::io::{self, Read, Write};
use std::process::{Child, Stdio};
use std::thread;

/// Merge an item's concurrent values into one
///
/// The concurrent values (siblings) are numbered as `get` and `conflicts ls` print them. On a
/// terminal and without an option, all siblings are opened in the editor that VISUAL or EDITOR
/// names, and the edited text is written; an empty or unchanged file changes nothing. If neither
/// variable is set, the command asks which sibling to keep. If every sibling has an expiry, the
/// result gets the latest one, unless an option sets another expiry.
///
/// An item without concurrent values is left unchanged; the exit code is 1 if its value differs
/// from the requested value.
#[derive(Debug, Args)]
pub(crate) struct Resolve {
    /// The partition key
    #[arg(required_unless_present = "all_partitions")]
    pk: Option<String>,
    /// The sort key
    #[arg(required_unless_present_any = ["all", "all_partitions"], conflicts_with = "all")]
    sk: Option<String>,
    /// Resolve every conflict of the partition
    #[arg(short, long, requires = "decision", conflicts_with_all = ["value", "delete"])]
    all: bool,
    /// Resolve every conflict of the bucket
    #[arg(long, requires = "decision", conflicts_with_all = ["pk", "sk", "all", "value", "delete"])]
    all_partitions: bool,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    expiry: ExpiryOptions,
    /// Write the value without an expiry, even if all the concurrent values have one
    #[arg(long, conflicts_with_all = ["ttl", "expires_at"])]
    never_expires: bool,
    /// Only report what would be written
    #[arg(short = 'n', long)]
    dry_run: bool,
}

/// The mutually exclusive options of `resolve` that choose what replaces the concurrent values.
#[derive(Debug, Args)]
#[group(id = "decision", multiple = false)]
struct Choice {
    /// Keep the Nth value, counted from 1
    #[arg(short, long, value_name = "N")]
    keep: Option<usize>,
    /// Replace the concurrent values with this text
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    value: Option<String>,
    /// Write the output of this shell command. The command reads the concurrent values as JSON
    /// lines {"v":BASE64 or null,"text":TEXT}; K2V_PARTITION_KEY and K2V_SORT_KEY are set. If the
    /// command fails, nothing is written
    #[arg(short, long, value_name = "COMMAND", value_parser = shell::parse_line)]
    merge: Option<String>,
    /// Open the editor, even without a terminal
    #[arg(short, long)]
    edit: bool,
    /// Delete the item
    #[arg(short, long)]
    delete: bool,
}

/// The editor that `resolve --edit` uses if neither `VISUAL` nor `EDITOR` is set.
const EDITOR_DEFAULT: &str = if cfg!(windows) { "notepad" } else { "vi" };

/// The maximum number of times that `resolve --merge` merges one item, when other writers keep
/// adding concurrent values.
const MERGES_MAX: u32 = 16;

/// The maximum number of conflicts that are written and read back together. An interrupted command
/// has to decide these again.
const GROUP_CONFLICTS_MAX: usize = 200;

/// The number of partitions whose conflicts are listed concurrently.
const LISTINGS_MAX: usize = 8;

/// An item with concurrent values, and its partition key.
type Found = (String, Entry);

impl Resolve {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        if let (Some(pk), Some(sk)) = (&self.pk, &self.sk) {
            let item = bucket.read_item(pk, sk).await?;
            if let [value] = item.values.as_slice() {
                return self.leave(session, pk, sk, value);
            }
            let sort_key = sk.clone();
            let found = (pk.clone(), Entry { sort_key, item });
            return self.resolve(session, &bucket, vec![found]).await;
        }

        // Write each edit at once, so that an interruption loses none.
        let group_max = if self.choice.edit {
            1
        } else {
            GROUP_CONFLICTS_MAX
        };
        let partitions = partitions_with_conflicts(&bucket, self.pk.clone()).await?;
        let mut resolved = 0;
        for partitions in partitions.chunks(LISTINGS_MAX) {
            // Finish the listings first, because an editor or a merge command blocks this thread.
            let listings = partitions.iter().map(|pk| {
                let entries = bucket.items(pk).conflicts_only();
                let found = entries.map_ok(|entry| (pk.clone(), entry));
                found.try_collect::<Vec<Found>>()
            });
            for group in try_join_all(listings).await?.concat().chunks(group_max) {
                self.resolve(session, &bucket, group.to_vec()).await?;
                resolved += group.len() as u64;
            }
        }

        let verb = if self.dry_run {
            "would be resolved"
        } else {
            "resolved"
        };
        session
            .terminal
            .remark(&format!("{} {verb}", count(resolved, "conflict")));
        Ok(())
    }

    /// Handles `resolve` for an item that has only one value, without writing anything. Succeeds
    /// with a message if that value matches what the options request, and fails otherwise.
    fn leave(&self, session: &Session, pk: &str, sk: &str, value: &Value) -> Result<(), Failure> {
        let is_as_wanted = match &self.choice {
            Choice {
                value: Some(text), ..
            } => *value == Value::from(text),
            Choice { delete: true, .. } => value.is_tombstone(),
            Choice {
                keep: Some(number), ..
            } => *number == 1,
            _ => true,
        };

        let found = format!(
            "the item has no concurrent values, so there is nothing to resolve; it holds {}",
            preview(value)
        );
        if is_as_wanted {
            session.terminal.remark(&found);
            return Ok(());
        }

        let hint = match &self.choice {
            Choice { delete: true, .. } => {
                format!("`{}` deletes it.", super::item_command("rm", pk, sk, ""))
            }
            _ => format!(
                "`{} VALUE` writes another value.",
                super::item_command("put", pk, sk, "")
            ),
        };
        Err(Failure::other(format!("nothing was written: {found}")).with_hint(hint))
    }

    /// Replaces the concurrent values of each item in `group`, and checks that no conflict remains.
    async fn resolve(
        &self,
        session: &mut Session,
        bucket: &Bucket,
        mut group: Vec<Found>,
    ) -> Result<(), Failure> {
        if self.dry_run {
            return group.iter().try_for_each(|(pk, entry)| {
                let value = preview(&self.decide(session, pk, &entry.sort_key, &entry.item)?);
                let sk = key(&entry.sort_key);
                session.out.line(&format!("would write {sk}: {value}"))
            });
        }

        // Only `--merge` can be repeated to include new values. With any other option, the user
        // chose without seeing them.
        let attempts = self.choice.merge.as_ref().map_or(1, |_| MERGES_MAX);
        for _ in 0..attempts {
            self.write(session, bucket, &group).await?;
            group = still_in_conflict(bucket, group).await?;
        }

        let Some((pk, entry)) = group.first() else {
            return Ok(());
        };
        let failure = conflict(pk, &entry.sort_key, &entry.item);
        let message = format!("another writer added a value meanwhile; {failure}");
        Err(Failure::Conflict {
            message,
            hint: failure.hint().unwrap_or_default(),
        })
    }

    /// Decides and writes the new value of each item. If a decision fails, the values that were
    /// decided before it are still written.
    async fn write(
        &self,
        session: &Session,
        bucket: &Bucket,
        group: &[Found],
    ) -> Result<(), Failure> {
        let explain = |failure| match failure {
            WriteFailure::Refused(refusal) => {
                let item = format!("{} in {}", key(&refusal.sk), key(&refusal.pk));
                session.terminal.remark(&format!("cannot resolve {item}"));
                Failure::write(refusal.error)
            }
            WriteFailure::Failed(error) => Failure::write(error),
        };

        let mut writer = Writer::new(bucket.clone(), OnRefusal::Stop);
        for (number, (pk, Entry { sort_key, item })) in (0..).zip(group) {
            let value = match self.decide(session, pk, sort_key, item) {
                Ok(value) => value,
                Err(failure) => return writer.flush().await.map_err(explain).and(Err(failure)),
            };
            let kept = item.expires_at().filter(|_| !self.never_expires);
            let expiry = self.expiry.given().or(kept.map(Expiry::At));
            let mut write = BatchInsert::new(pk, sort_key, value).token(&item.token);
            write.expiry = expiry.filter(|_| !write.value.is_tombstone());

            let writes = vec![write];
            let pushed = writer.push(Change { number, writes }).await;
            pushed.map_err(explain)?;
        }
        writer.flush().await.map_err(explain)
    }

    fn decide(&self, session: &Session, pk: &str, sk: &str, item: &Item) -> Result<Value, Failure> {
        let siblings = sorted(item.values.clone());
        if let Some(command) = &self.choice.merge {
            let merged = run(command, pk, sk, &siblings)?;
            // Empty output usually means that the command did not work.
            if merged.is_empty()
                && !siblings
                    .iter()
                    .any(|value| value.data().is_some_and(Bytes::is_empty))
            {
                let message = format!(
                    "nothing was written: the command of --merge printed nothing for {}",
                    key(sk)
                );
                return Err(Failure::other(message).with_hint(
                    "`--value \"\"` writes a value of no bytes, `--delete` deletes the item.",
                ));
            }
            return Ok(Value::from(merged));
        }

        if let Some(text) = &self.choice.value {
            return Ok(Value::from(text));
        }
        if self.choice.delete {
            return Ok(Value::Tombstone);
        }

        let can_ask = session.terminal.is_interactive();
        let editor =
            connection::environment("VISUAL").or_else(|| connection::environment("EDITOR"));
        let is_text = siblings
            .iter()
            .filter_map(Value::data)
            .all(|data| std::str::from_utf8(data).is_ok());
        let number = match (self.choice.keep, editor) {
            (Some(number), _) => number,
            (None, editor) if self.choice.edit => {
                let editor = editor.unwrap_or_else(|| EDITOR_DEFAULT.to_owned());
                return edit(&editor, pk, sk, &siblings).map(Value::from);
            }
            (None, Some(editor)) if can_ask && is_text => {
                return edit(&editor, pk, sk, &siblings).map(Value::from);
            }
            (None, _) if can_ask => ask_which(session, pk, sk, item)?,
            (None, _) => {
                return Err(Failure::usage(
                    "say how: --keep N, --value TEXT, --merge COMMAND, --edit or --delete",
                ));
            }
        };

        number
            .checked_sub(1)
            .and_then(|index| siblings.get(index))
            .cloned()
            .ok_or_else(|| {
                let message = conflict(pk, sk, item);
                Failure::usage(format!("there is no value {number} to keep; {message}"))
            })
    }
}

/// Reads the items of `group` again, and returns those that have concurrent values.
async fn still_in_conflict(bucket: &Bucket, group: Vec<Found>) -> Result<Vec<Found>, Error> {
    let query = |(pk, entry): &Found| BatchRead::item(pk, &entry.sort_key).conflicts_only();
    let queries: Vec<_> = group.iter().map(query).collect();

    let mut remaining = Vec::new();
    for ((pk, _), page) in group.into_iter().zip(read_all(bucket, &queries).await?) {
        let entry = page?.items.pop().filter(|entry| entry.item.is_conflict());
        remaining.extend(entry.map(|entry| (pk, entry)));
    }
    Ok(remaining)
}

fn ask_which(session: &Session, pk: &str, sk: &str, item: &Item) -> Result<usize, Failure> {
    session.terminal.remark(&conflict(pk, sk, item).to_string());
    let answer = terminal::ask("Keep which one? [1, 2, …; nothing to leave it] ")?;
    answer
        .parse()
        .map_err(|_| Failure::other("nothing was done: the answer is not a number"))
}

/// Find the items that have concurrent values
#[derive(Debug, Args)]
pub(crate) struct Conflicts {
    #[command(subcommand)]
    command: Option<ConflictsCommand>,
}

#[derive(Debug, Subcommand)]
enum ConflictsCommand {
    Ls(Ls),
}

/// List every item with concurrent values
///
/// Only reads the partitions for which the index reports conflicts.
#[derive(Debug, Default, Args)]
struct Ls {
    /// Only this partition
    pk: Option<String>,
}

/// A row of `conflicts ls`: an item with concurrent values. Its table row includes the partition
/// key, because the listing can span partitions.
#[derive(Serialize)]
#[serde(transparent)]
struct Conflict(Line);

impl Row for Conflict {
    const COLUMNS: &'static [Column] = &[
        Column::key("PARTITION KEY"),
        Column::key("SORT KEY"),
        Column::text("VALUES"),
    ];

    fn cells(&self) -> Vec<Cell> {
        vec![
            Cell::styled(key(&self.0.pk), style::KEY),
            Cell::styled(key(&self.0.sk), style::KEY),
            Cell::styled(conflict_preview(&self.0.v), style::ODD),
        ]
    }

    fn raw(&self) -> String {
        format!("{}\t{}", self.0.pk, self.0.sk)
    }
}

impl Conflicts {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let ConflictsCommand::Ls(ls) = self.command.unwrap_or(ConflictsCommand::Ls(Ls::default()));
        let bucket = session.bucket()?;
        let conflicts =
            stream::iter(partitions_with_conflicts(&bucket, ls.pk).await?).flat_map(|pk| {
                bucket
                    .items(&pk)
                    .conflicts_only()
                    .map_ok(move |entry| Conflict(Line::new(&pk, entry)))
            });
        let found = list(&mut session.out, conflicts).await?;
        if session.out.is_terminal() {
            session.out.flush()?;
            session
                .terminal
                .remark(&format!("{} with concurrent values", count(found, "item")));
        }
        Ok(())
    }
}

/// Returns the keys of all partitions for which the index reports conflicts. If `only` is set,
/// returns just that key without reading the index. The keys are expected to be few enough to fit
/// in memory.
async fn partitions_with_conflicts(
    bucket: &Bucket,
    only: Option<String>,
) -> Result<Vec<String>, Failure> {
    if let Some(pk) = only {
        return Ok(vec![pk]);
    }
    let mut keys = Vec::new();
    let mut partitions = bucket.partitions();
    while let Some(partition) = partitions.try_next().await? {
        if partition.conflicts > 0 {
            keys.push(partition.partition_key);
        }
    }
    Ok(keys)
}

/// One concurrent value, serialized as a JSON line for the standard input of the `--merge` command.
#[derive(Serialize)]
struct SiblingLine<'a> {
    v: &'a Value,
    /// The value as a string, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
}

/// The maximum size of the merged value that the `--merge` command may print.
const OUTPUT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Runs the `--merge` command in a shell, with the concurrent values as JSON lines on its standard
/// input. Returns the command's standard output, which is the merged value. Fails if the command
/// exits with an error.
pub(crate) fn run(
    command: &str,
    pk: &str,
    sk: &str,
    siblings: &[Value],
) -> Result<Vec<u8>, Failure> {
    let input = input_of(siblings)?;
    let mut child = shell::command(command)
        .env("K2V_PARTITION_KEY", pk)
        .env("K2V_SORT_KEY", sk)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(Failure::io("start the merge command"))?;

    let output = pipe_through(&mut child, &input);
    if output.is_err() {
        // The command may be blocked on its output, which is no longer needed.
        let _ = child.kill();
    }
    let status = child
        .wait()
        .map_err(Failure::io("wait for the merge command"))?;

    let output = output.map_err(Failure::io("talk with the merge command"))?;
    if !status.success() {
        return Err(Failure::other(format!(
            "the merge command failed ({status}): nothing was written"
        )));
    }
    Ok(output)
}

fn input_of(siblings: &[Value]) -> Result<Vec<u8>, Failure> {
    let mut input = Vec::new();
    for value in siblings {
        let line = SiblingLine {
            v: value,
            text: value.data().and_then(|data| str::from_utf8(data).ok()),
        };
        serde_json::to_writer(&mut input, &line)
            .map_err(|error| Failure::io("write JSON")(error.into()))?;
        input.push(b'\n');
    }
    Ok(input)
}

/// Writes `input` to the child's standard input and returns its standard output. Writing and
/// reading run concurrently, because a command that prints before it has read all its input would
/// otherwise deadlock.
fn pipe_through(child: &mut Child, input: &[u8]) -> io::Result<Vec<u8>> {
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let (Some(mut stdin), Some(stdout)) = (stdin, stdout) else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };

    thread::scope(|scope| {
        let writer = scope.spawn(move || match stdin.write_all(input) {
            // The command is free to ignore its input.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        });
        let mut output = Vec::new();
        stdout.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output)?;
        writer
            .join()
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))?;

        if output.len() as u64 > OUTPUT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "it printed more than {OUTPUT_BYTES_MAX} bytes"
            )));
        }
        Ok(output)
    })
}

/// The candidate prefixes for comment lines in the file to edit. The first prefix that does not
/// start any line of any value is used.
const COMMENTS: [&str; 4] = ["#", ";", "%", "#k2v#"];

/// Opens the editor with all siblings, and returns the edited text as the item's new value.
fn edit(editor: &str, pk: &str, sk: &str, siblings: &[Value]) -> Result<Vec<u8>, Failure> {
    let buffer = Buffer::new(pk, sk, siblings)?;
    let mut file = tempfile::Builder::new()
        .prefix("k2v-cli-")
        .suffix(".txt")
        .tempfile()
        .map_err(Failure::io("make a file to edit"))?;
    let written = file
        .write_all(buffer.text.as_bytes())
        .and_then(|()| file.flush());
    written.map_err(Failure::io("write the file to edit"))?;

    // Close the file, because on Windows an editor may be unable to save a file that this process
    // has open.
    let path = file.into_temp_path();
    let status = shell::editor_command(editor, &path)
        .status()
        .map_err(Failure::io(format!("start the editor {editor}")))?;
    if !status.success() {
        return Err(Failure::other(format!(
            "nothing was done: the editor failed ({status})"
        )));
    }

    let edited =
        read_text(&path, terminal::VALUE_BYTES_MAX).map_err(Failure::io("read the edited file"))?;
    buffer
        .value_of(&edited)
        .map_err(|why| Failure::other(format!("nothing was done: {why}")))
}

/// The initial content of the file in which the user merges concurrent values, and the information
/// needed to parse the edited result.
struct Buffer {
    text: String,
    comment: &'static str,
    /// Whether any of the concurrent values ends with a line feed. If not, the final line feed of
    /// the edited file is stripped, because editors add one automatically.
    ends_in_line_feed: bool,
}

impl Buffer {
    fn new(pk: &str, sk: &str, siblings: &[Value]) -> Result<Self, Failure> {
        let texts = siblings
            .iter()
            .enumerate()
            .map(|(index, value)| match value.data().map(|data| std::str::from_utf8(data)) {
                None => Ok(None),
                Some(Ok(text)) => Ok(Some(text)),
                Some(Err(_)) => Err(Failure::usage(format!(
                    "value {} is not text, so it cannot be edited: use --keep, --merge or --delete",
                    index + 1
                ))),
            })
            .collect::<Result<Vec<_>, _>>()?;

        // Comment lines are removed from the result, so choose a comment prefix that starts no line
        // of any value.
        let begins_a_line = |comment: &&str| {
            texts
                .iter()
                .flatten()
                .any(|text| text.lines().any(|line| line.starts_with(comment)))
        };
        let Some(comment) = COMMENTS.into_iter().find(|comment| !begins_a_line(comment)) else {
            return Err(Failure::usage(
                "the values contain lines that begin with every available comment prefix, so they \
                 cannot be edited: use --keep, --value or --merge",
            ));
        };

        let mut text = format!(
            "{comment} Item {} / {} holds {} concurrent values, one below the other.\n\
             {comment} Leave what it should hold instead, save and quit. Lines that begin with {comment:?} are\n\
             {comment} left out. An empty or unchanged file changes nothing; `resolve --delete` deletes.\n",
            short_key(pk),
            short_key(sk),
            siblings.len(),
        );
        for (index, value) in texts.iter().enumerate() {
            let what = if value.is_none() { " (deleted)" } else { "" };
            text.push_str(&format!(
                "{comment} --- value {} of {}{what}\n",
                index + 1,
                texts.len()
            ));
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                text.push_str(value);
                if !value.ends_with('\n') {
                    text.push('\n');
                }
            }
        }

        let ends_in_line_feed = texts.iter().flatten().any(|text| text.ends_with('\n'));
        Ok(Self {
            text,
            comment,
            ends_in_line_feed,
        })
    }

    /// Extracts the merged value from the edited text by removing the comment lines. Returns an
    /// error message if the text is unchanged or the value is blank.
    fn value_of(&self, edited: &str) -> Result<Vec<u8>, &'static str> {
        // Some Windows editors convert all line endings to CRLF, including those of the comments.
        // Undo that conversion.
        let is_converted = edited.matches("\r\n").count() == edited.matches('\n').count();
        let edited = if is_converted && !self.text.contains('\r') {
            &edited.replace("\r\n", "\n")
        } else {
            edited
        };

        if edited == self.text {
            return Err("the file was not changed");
        }
        let lines = edited
            .split_inclusive('\n')
            .filter(|line| !line.starts_with(self.comment));
        let value: String = lines.collect();
        let value = match value.strip_suffix('\n') {
            Some(value) if !self.ends_in_line_feed => value,
            _ => value.as_str(),
        };
        if value.trim().is_empty() {
            Err("the file was empty")
        } else {
            Ok(value.as_bytes().to_vec())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(values: &[&str]) -> Buffer {
        let values: Vec<_> = values.iter().map(|&text| text.into()).collect();
        Buffer::new("pk", "sk", &values).unwrap()
    }

    fn check(values: &[&str], edit: impl Fn(String) -> String, expected: Result<&str, &str>) {
        let buffer = buffer(values);
        let found = buffer.value_of(&edit(buffer.text.clone()));
        assert_eq!(
            found,
            expected.map(|text| text.as_bytes().to_vec()),
            "{}",
            buffer.text
        );
    }

    #[test]
    fn the_edited_text_is_the_value() {
        check(
            &["apple", "pear"],
            |text| text.replace("pear\n", ""),
            Ok("apple"),
        );
        check(
            &["apple", "pear"],
            |text| text.replace("apple\n", "").replace("pear", "plum\npear"),
            Ok("plum\npear"),
        );
        // Without the line feed that most editors add.
        check(&["apple", "pear"], |_| "plum".into(), Ok("plum"));
    }

    #[test]
    fn a_value_ends_as_its_siblings_did() {
        check(
            &["a\nb\n", "c\n"],
            |text| text.replace("c\n", ""),
            Ok("a\nb\n"),
        );
        check(&["a", "c"], |_| "x\n\n".into(), Ok("x\n"));
    }

    #[test]
    fn nothing_is_done_if_nothing_is_left_or_changed() {
        check(&["a", "b"], |text| text, Err("the file was not changed"));
        check(&["a", "b"], |_| String::new(), Err("the file was empty"));
        check(
            &["a", "b"],
            |text| text.replace("\na\n", "\n").replace("\nb\n", "\n \n"),
            Err("the file was empty"),
        );
    }

    #[test]
    fn lines_that_look_like_comments_are_kept() {
        check(
            &["# a title", "b"],
            |text| text.replace("\nb\n", "\n"),
            Ok("# a title"),
        );
        assert!(buffer(&["# a", "; b"]).text.starts_with("% Item"));
        let values = ["# a", "; b", "% c", "#k2v# d"].map(Value::from);
        assert!(Buffer::new("pk", "sk", &values).is_err());
    }

    #[test]
    fn a_deletion_is_named_and_bytes_are_refused() {
        let buffer = Buffer::new("pk", "sk", &[Value::Tombstone, "b".into()]).unwrap();
        assert!(
            buffer
                .text
                .contains("# --- value 1 of 2 (deleted)\n# --- value 2 of 2\nb\n"),
            "{}",
            buffer.text
        );
        let refused = Buffer::new("pk", "sk", &["a".into(), [0xff_u8].into()]);
        assert!(
            refused
                .err()
                .unwrap()
                .to_string()
                .starts_with("value 2 is not text")
        );
    }

    #[test]
    fn line_ends_that_the_editor_has_converted_are_no_change() {
        let unix = buffer(&["one", "two"]);
        let converted = unix.text.replace('\n', "\r\n");
        assert_eq!(unix.value_of(&converted), Err("the file was not changed"));
        assert_eq!(unix.value_of("one\r\ntwo\r\n").unwrap(), b"one\ntwo");

        let windows = buffer(&["one\r\n", "two\r\n"]);
        assert_eq!(windows.value_of("one\r\n").unwrap(), b"one\r\n");
    }

    #[cfg(unix)]
    mod merge_command {
        use super::super::*;

        fn merge(command: &str) -> Result<Vec<u8>, Failure> {
            run(
                command,
                "pk",
                "sk",
                &["one".into(), Value::Tombstone, [0xff_u8].into()],
            )
        }

        #[test]
        fn the_command_reads_siblings_and_prints_the_value() {
            let lines = String::from_utf8(merge("cat").unwrap()).unwrap();
            assert_eq!(
                lines,
                "{\"v\":\"b25l\",\"text\":\"one\"}\n{\"v\":null}\n{\"v\":\"/w==\"}\n"
            );
            assert_eq!(
                merge("printf %s/%s \"$K2V_PARTITION_KEY\" \"$K2V_SORT_KEY\"").unwrap(),
                b"pk/sk"
            );
        }

        #[test]
        fn a_command_that_fails_yields_no_value() {
            let failure = merge("echo half; exit 3").unwrap_err();
            assert!(
                failure.to_string().contains("nothing was written"),
                "{failure}"
            );
        }

        #[test]
        fn a_command_that_prints_before_it_reads_does_not_block() {
            let siblings = vec![Value::from("x".repeat(1_000_000)); 3];
            let output = run(
                "head -c 3000000 /dev/zero; cat >/dev/null",
                "pk",
                "sk",
                &siblings,
            )
            .unwrap();
            assert_eq!(output.len(), 3_000_000);
            assert_eq!(run("true", "pk", "sk", &siblings).unwrap(), b"");
        }
    }
}
