//! Builds the commands that import errors suggest. Each suggestion is the user's own command line,
//! changed so that it can read the file.

use super::{Existing, Import};
use crate::connection::ConnectionOptions;
use crate::output::quoted;
use crate::records::{Fault, RecordFormat};
use clap::ValueEnum;
use encoding_rs::{Encoding, UTF_8, UTF_16LE, WINDOWS_1252};
use futures_util::{StreamExt, TryStreamExt};
use k2v_client::Bucket;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

/// If the input is a JSON object that contains arrays, the maximum number of arrays for which an
/// import command is suggested.
const ARRAYS_LISTED_MAX: usize = 5;

/// The maximum number of existing partition keys that are listed in order to suggest an unused
/// partition name.
const PARTITIONS_COMPARED_MAX: usize = 10_000;

const JQ_ROUNDS: &str = "Before version 1.7, jq rounds numbers of more than 15 digits.";

const PACKED: &str = "Unpack a compressed file first, and save a workbook as CSV.";

const OTHER_FIELD: &str = "Name one of these fields, or a nested field by a path such as user.id. \
    If a table has its header further down, name that line with --header-line.";

const TITLE: &str = "If a title is above the header, name the header's line with --header-line.";

/// What part of the file was imported before an error. Determines whether a suggested command that
/// reads the file differently could conflict with items already in the bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Imported {
    Nothing,
    /// Only ASCII records were imported, so reading the file with another encoding would give the
    /// same items.
    Ascii,
    OtherText,
}

/// The user's `import` command line, from which corrected command lines are derived for error
/// hints.
#[derive(Clone)]
pub(super) struct Advice {
    import: Import,
    /// The connection options that the user gave. Suggested commands repeat them, because they
    /// could otherwise write to a different bucket.
    connection: ConnectionOptions,
    encoding: &'static Encoding,
    /// Shell commands, such as `jq -c .`, through which the suggested command pipes the file
    /// before importing it.
    filters: Vec<String>,
    /// The keys of existing partitions, which must not be suggested as a new partition to import
    /// into.
    taken: BTreeSet<String>,
}

impl Advice {
    pub(super) fn new(import: &Import, connection: ConnectionOptions) -> Self {
        Self {
            import: import.clone(),
            connection,
            encoding: UTF_8,
            filters: Vec::new(),
            taken: BTreeSet::new(),
        }
    }

    pub(super) fn with_encoding(self, encoding: &'static Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// Lists the existing partitions whose keys start with the target partition's name and a dash,
    /// so that suggested partition names can avoid them.
    pub(super) async fn avoid_partitions_of(&mut self, bucket: &Bucket) {
        let similar = bucket.partitions().prefix(format!("{}-", self.partition()));
        let names = similar.map_ok(|partition| partition.partition_key);
        let taken = names.take(PARTITIONS_COMPARED_MAX).try_collect().await;
        // Ignore a failure of this listing, so that it does not hide the error in the file.
        self.taken = taken.unwrap_or_default();
    }

    /// Returns a hint with commands that would avoid the input error `fault`, or `None` if there is
    /// nothing to suggest. `imported` says what has already been imported from the file.
    pub(super) fn remedy(&self, fault: &Fault, imported: Imported) -> Option<String> {
        let has_items = imported != Imported::Nothing;
        Some(match fault {
            Fault::ZeroByte => self.decoded(Some(UTF_16LE)).offer(&format!(
                "{PACKED} For UTF-16 without a byte order mark, name utf-16be or"
            )),
            Fault::NotText => self.for_encoding(imported),
            Fault::Title { title, header } => [
                self.with_header(*header)
                    .offer(&format!("If line {header} names the fields")),
                self.with_header(*title)
                    .offer(&format!("If line {title} does")),
            ]
            .join("\n"),
            Fault::FieldsBelow { header, .. } => self.with_header(*header).offer(&format!(
                "If line {header} is the header, and the lines above it are a title"
            )),
            Fault::UnclearDelimiter(delimiters) => self.for_delimiters(delimiters),
            Fault::UnclearQuote { has_tabs } => self.for_quotes(*has_tabs),
            Fault::RowLength { cells, names } if cells < names => self.for_short_rows(),
            Fault::RowLength { names: 1, .. } => self.for_single_name(has_items),
            Fault::Wrapped(arrays) => self.for_arrays(arrays),
            Fault::Unclosed | Fault::Continued => {
                let purpose = format!(
                    "--skip-errors skips a line that is merely cut off. {JQ_ROUNDS} \
                     If objects span several lines"
                );
                self.through_jq(".").offer_rereading(&purpose, has_items)
            }
            Fault::NoField {
                field,
                similar: Some(path),
                ..
            } => self.for_path(field, path),
            Fault::NoField { .. } => OTHER_FIELD.to_owned(),
            Fault::NoKey(_) => self.for_numbers(has_items),
            Fault::Repeated { .. } => format!(
                "Choose fields that differ in each record, or add --existing merge to keep all as \
                 concurrent values.\n{}",
                self.for_numbers(has_items)
            ),
            Fault::RowLength { .. } | Fault::Other(_) => return None,
        })
    }

    /// Returns a hint that suggests the same command with `--skip-errors`.
    pub(super) fn skipping(&self) -> String {
        self.changed(|import| import.skip_errors = true)
            .offer("Correct the line, or skip what is invalid")
    }

    /// Returns a variant of the command that uses row numbers as sort keys (`--sk-row-number`), in
    /// a single partition.
    pub(super) fn numbered(&self) -> Self {
        let partition = self.partition();
        self.changed(|import| {
            import.records.pk = Some(partition);
            import.records.pk_field = None;
            import.records.sk_field = None;
            import.records.sk_row_number = true;
        })
    }

    pub(super) fn keyed(&self, field: &str) -> Self {
        self.numbered().changed(|import| {
            import.records.sk_field = Some(field.to_owned());
            import.records.sk_row_number = false;
        })
    }

    /// Formats a hint: the sentence `purpose`, followed by this command on an indented line.
    pub(super) fn offer(&self, purpose: &str) -> String {
        let input = match self.import.file.as_str() {
            "-" => " (pipe the same input into it)",
            _ => "",
        };
        format!("{purpose}{input}:\n  {}", self.command())
    }

    /// Like `offer`, but for a command that would parse or number the already imported records
    /// differently.
    ///
    /// If `has_items` is set, the bucket contains items from the first attempt. The suggested
    /// command then imports into an unused partition, or uses `--existing replace` if the partition
    /// keys come from the records.
    fn offer_rereading(&self, purpose: &str, has_items: bool) -> String {
        if !has_items {
            return self.offer(purpose);
        }

        let Some(partition) = &self.import.records.pk else {
            // The partition keys come from the records, so another partition cannot be suggested.
            // Overwrite the earlier items instead.
            let replacing = self.changed(|import| import.existing = Some(Existing::Replace));
            return replacing.offer(&format!(
                "{purpose} (this replaces every item that has a key of the file, because the \
                 records so far may be misread)"
            ));
        };
        let apart = self.changed(|import| {
            import.records.pk = Some(self.unused(partition));
            // Keep `--existing merge`, which repeated keys still need. Drop `--existing replace`,
            // so that the command cannot overwrite data in the other partition.
            import.existing.take_if(|how| *how == Existing::Replace);
        });
        apart.offer(&format!(
            "{purpose} (in another partition, because the records so far may be misread)"
        ))
    }

    fn for_encoding(&self, imported: Imported) -> String {
        let finding = match imported {
            Imported::Nothing => format!("{PACKED} If the file is text,"),
            Imported::Ascii => "If the file is in another encoding,".to_owned(),
            Imported::OtherText => {
                "Another encoding would change the text of earlier records. If they are wrong,"
                    .to_owned()
            }
        };
        let purpose = format!(
            "{finding} name its encoding, unless a byte order mark does. Common ones are \
             windows-1250 (Central Europe), windows-1251 (Cyrillic), shift_jis, gbk and, for \
             Western languages"
        );
        let decoded = self.decoded(Some(WINDOWS_1252));
        decoded.offer_rereading(&purpose, imported == Imported::OtherText)
    }

    fn for_short_rows(&self) -> String {
        let padding = self
            .changed(|import| import.records.allow_short_rows = true)
            .offer("If rows omit their last cells, and the file is not cut off");

        // Unless an option confirms the header, it may be a title, and padding would hide that.
        let records = &self.import.records;
        let fields = [&records.pk_field, &records.sk_field, &records.value_field];
        if records.header_line.is_some() || fields.iter().any(|field| field.is_some()) {
            return padding;
        }
        format!("{TITLE}\n{padding}")
    }

    fn for_single_name(&self, has_items: bool) -> String {
        // Earlier rows can only have been parsed with CSV quoting, and so have lost their quotes,
        // if one of these options was given.
        let records = &self.import.records;
        let is_quoted = records.format.is_some() || records.delimiter.is_some();
        [
            self.in_format(RecordFormat::TsvPlain).offer_rereading(
                "If the file has one column, and its commas are part of the text",
                has_items && is_quoted,
            ),
            self.with_header(records.header_line.unwrap_or(1) + 1)
                .offer_rereading("If the first line is a title", has_items),
        ]
        .join("\n")
    }

    fn for_delimiters(&self, delimiters: &[char]) -> String {
        let offer = |delimiter: &char| {
            self.changed(|import| import.records.delimiter = Some(*delimiter as u8))
                .offer(&format!("If `{delimiter}` separates the cells"))
        };
        Vec::from_iter(delimiters.iter().map(offer)).join("\n")
    }

    fn for_quotes(&self, has_tabs: bool) -> String {
        let enclosed = match has_tabs {
            true => RecordFormat::TsvQuoted,
            false => RecordFormat::Csv,
        };
        [
            self.in_format(RecordFormat::TsvPlain)
                .offer("If quotes are part of the text, as in most dumps and data sets"),
            self.in_format(enclosed)
                .offer("If quotes enclose cells, as spreadsheets and pandas write them"),
        ]
        .join("\n")
    }

    fn for_arrays(&self, arrays: &[Vec<String>]) -> String {
        let mut lines = vec![format!(
            "If the object is itself a record, add --format jsonl. {JQ_ROUNDS}"
        )];
        for path in arrays.iter().take(ARRAYS_LISTED_MAX) {
            let steps: String = path.iter().map(|name| jq_step(name)).collect();
            let elements = self.through_jq(&format!("{steps}[]"));
            lines.push(elements.offer("To import the records of an array"));
        }
        lines.join("\n")
    }

    fn for_path(&self, field: &str, path: &str) -> String {
        let nested = self.changed(|import| {
            let records = &mut import.records;
            for option in [
                &mut records.pk_field,
                &mut records.sk_field,
                &mut records.value_field,
            ] {
                if option.as_deref() == Some(field) {
                    *option = Some(path.to_owned());
                }
            }
        });
        nested.offer("If you mean this field")
    }

    fn for_numbers(&self, has_items: bool) -> String {
        // Drop `--existing`: the user chose it for different keys, and it must not overwrite or
        // merge items under the row numbers.
        let numbered = self.numbered().changed(|import| import.existing = None);
        if !has_items {
            return numbered.offer("To number the records instead");
        }

        // Suggest another partition, because the same partition would contain the already imported
        // records twice.
        let mut partition = format!("{}-rows", self.partition());
        if self.taken.contains(&partition) {
            partition = self.unused(&partition);
        }
        numbered
            .changed(|import| import.records.pk = Some(partition))
            .offer("To number the records instead, apart from those that are imported already")
    }

    /// Returns the partition key for suggested commands: the value of `--pk`, or else the file name
    /// without its extension (`records` for the standard input).
    fn partition(&self) -> String {
        let path = &self.import.file;
        let stem = Path::new(path).file_stem().filter(|_| path != "-");
        let stem = stem.map_or("records".into(), OsStr::to_string_lossy);
        self.import.records.pk.clone().unwrap_or(stem.into_owned())
    }

    /// Returns the first of `NAME-2`, `NAME-3` and so on that is not the key of an existing
    /// partition.
    fn unused(&self, name: &str) -> String {
        let mut number = 2;
        while self.taken.contains(&format!("{name}-{number}")) {
            number += 1;
        }
        format!("{name}-{number}")
    }

    fn changed(&self, change: impl FnOnce(&mut Import)) -> Self {
        let mut changed = self.clone();
        change(&mut changed.import);
        changed
    }

    fn in_format(&self, format: RecordFormat) -> Self {
        self.changed(|import| {
            import.records.format = Some(format);
            // `--delimiter` is only valid with CSV.
            import
                .records
                .delimiter
                .take_if(|_| format != RecordFormat::Csv);
        })
    }

    fn with_header(&self, line: u64) -> Self {
        self.changed(|import| import.records.header_line = Some(line))
    }

    fn decoded(&self, encoding: Option<&'static Encoding>) -> Self {
        self.changed(|import| import.encoding = encoding)
    }

    fn piped(&self, filter: &str) -> Self {
        let mut piped = self.clone();
        piped.filters.push(filter.to_owned());
        piped
    }

    /// Returns a variant of the command that pipes the file through `filter`, a shell command that
    /// needs UTF-8. Inserts `iconv` before the filter if the file has another encoding.
    fn piped_as_text(&self, filter: &str) -> Self {
        if self.encoding == UTF_8 {
            return self.piped(filter);
        }
        let iconv = format!("iconv -f {} -t UTF-8", self.encoding.name());
        self.decoded(None).piped(&iconv).piped(filter)
    }

    fn through_jq(&self, program: &str) -> Self {
        self.piped_as_text(&format!("jq -c {}", quoted(program)))
            .in_format(RecordFormat::Jsonl)
    }

    fn command(&self) -> String {
        let file = match self.import.file.as_str() {
            "-" => String::new(),
            path if path.starts_with('-') => format!(" {}", quoted(&format!("./{path}"))),
            path => format!(" {}", quoted(path)),
        };
        let options = self.options();

        let mut commands = self.filters.clone();
        match commands.first_mut() {
            None => return format!("k2v-cli import{file}{options}"),
            Some(first) if !file.is_empty() => *first += &format!(" <{file}"),
            Some(_) => {}
        }
        format!("{} | k2v-cli import{options}", commands.join(" | "))
    }

    /// Formats the options of the command as shell text, each preceded by a space. A secret is
    /// replaced by the placeholder `SECRET`.
    fn options(&self) -> String {
        // Destructure without `..`, so that adding an option causes a compile error here.
        let Import {
            file: _,
            existing,
            skip_errors,
            dry_run,
            encoding,
            records,
        } = self.import.clone();
        let ConnectionOptions {
            profile,
            endpoint,
            region,
            key_id,
            secret,
            bucket,
            ca_file,
            request_timeout,
        } = self.connection.clone();

        let option = |name: &str, value: Option<String>| match value {
            None => String::new(),
            Some(value) if value.starts_with('-') => format!(" --{name}={}", quoted(&value)),
            Some(value) => format!(" --{name} {}", quoted(&value)),
        };
        let flag = |name: &str, is_set: bool| match is_set {
            true => format!(" --{name}"),
            false => String::new(),
        };
        let delimiter = records.delimiter.map(|byte| char::from(byte).to_string());
        let encoding = encoding.map(|encoding| encoding.name().to_ascii_lowercase());
        [
            option("pk", records.pk),
            option("pk-field", records.pk_field),
            option("sk-field", records.sk_field),
            flag("sk-row-number", records.sk_row_number),
            option("value-field", records.value_field),
            option("format", records.format.as_ref().and_then(name_of)),
            option("delimiter", delimiter),
            option(
                "header-line",
                records.header_line.map(|line| line.to_string()),
            ),
            flag("verbatim", records.verbatim),
            flag("allow-short-rows", records.allow_short_rows),
            option("encoding", encoding),
            option("existing", existing.as_ref().and_then(name_of)),
            flag("skip-errors", skip_errors),
            flag("dry-run", dry_run),
            option("profile", profile),
            option("endpoint", endpoint),
            option("region", region),
            option("key-id", key_id),
            option("secret", secret.map(|_| "SECRET".to_owned())),
            option("bucket", bucket),
            option("ca-file", ca_file.map(|path| path.display().to_string())),
            option("request-timeout", request_timeout.map(|s| s.to_string())),
        ]
        .concat()
    }
}

fn name_of(value: &impl ValueEnum) -> Option<String> {
    Some(value.to_possible_value()?.get_name().to_owned())
}

/// Returns the `jq` expression that selects the field `name`, such as `.name` or `."first name"`.
fn jq_step(name: &str) -> String {
    let is_word = |character: char| character.is_ascii_alphabetic() || character == '_';
    if !name.is_empty() && name.chars().all(is_word) {
        return format!(".{name}");
    }
    format!(".{}", serde_json::Value::from(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        import: Import,
    }

    fn remedy(options: &str, fault: &Fault) -> String {
        let command = Command::parse_from(format!("import in --pk p {options}").split(' '));
        let advice = Advice::new(&command.import, ConnectionOptions::default());
        advice.remedy(fault, Imported::Nothing).unwrap()
    }

    #[test]
    fn a_short_row_is_blamed_on_a_title_first_unless_the_header_is_confirmed() {
        let fault = Fault::RowLength { cells: 1, names: 2 };
        assert!(remedy("--sk-row-number", &fault).starts_with(TITLE));
        for options in ["--sk-field id", "--sk-row-number --header-line 1"] {
            assert!(remedy(options, &fault).starts_with("If rows omit"));
        }
    }

    #[test]
    fn the_line_that_names_the_fields_is_suggested_as_the_header() {
        let fault = Fault::FieldsBelow {
            why: String::new(),
            header: 3,
        };
        let hint = remedy("--sk-field id --verbatim", &fault);
        assert!(hint.ends_with("id --header-line 3 --verbatim"), "{hint}");
    }
}
