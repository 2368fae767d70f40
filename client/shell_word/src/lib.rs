//! Quotes text for the commands that `troupe`, its console and `k2v-cli` suggest.
//!
//! The usual quoting libraries either print control characters as they are, so that a key could
//! change what a terminal shows, or use `$'…'`, which dash reads as another word.

use std::fmt::Write;

/// The word for text with a zero byte, which no program can receive as an argument. The shell
/// refuses to expand this word, whereas it would drop a zero byte and so name another key.
const ZERO_BYTE: &str = r#""${ZERO_BYTE?cannot be passed in an argument}""#;

/// Returns a word that every POSIX shell reads as `text`. The word contains only visible characters
/// and spaces, except for line feeds at the end of `text`.
#[must_use]
pub fn quoted(text: &str) -> String {
    if text.contains('\0') {
        return ZERO_BYTE.to_owned();
    }
    if !text.is_empty() && !text.starts_with('-') && text.chars().all(is_plain) {
        return text.to_owned();
    }

    // A command substitution drops final line feeds, so only quotes can produce them.
    let (start, line_feeds) = text.split_at(text.trim_end_matches('\n').len());
    let word = match start.chars().all(is_visible) {
        true => format!("'{}'", start.replace('\'', r"'\''")),
        false => format!(r#""$(printf '{}')""#, printf_format(start)),
    };
    match line_feeds {
        "" => word,
        _ => format!("{word}'{line_feeds}'"),
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "-_./:".contains(character)
}

/// Returns whether `character` is a space, or has a glyph of its own.
fn is_visible(character: char) -> bool {
    // These are letters or symbols, but blank.
    let is_blank = "\u{115f}\u{1160}\u{2800}\u{3164}\u{ffa0}".contains(character);
    matches!(character, ' '..='~') || (character.escape_debug().len() == 1 && !is_blank)
}

/// Returns a format for which `printf` prints `text`. It has no character that `printf`, the
/// shell or its history expansion would interpret.
fn printf_format(text: &str) -> String {
    let mut format = String::new();
    for character in text.chars() {
        let is_option = character == '-' && format.is_empty();
        let is_inert = is_plain(character) || character == ' ' || !character.is_ascii();
        if is_inert && is_visible(character) && !is_option {
            format.push(character);
            continue;
        }
        for byte in character.encode_utf8(&mut [0; 4]).bytes() {
            // Writing to a `String` cannot fail.
            let _ = write!(format, "\\{byte:03o}");
        }
    }
    format
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_as_plain_as_its_text_allows() {
        assert_eq!(quoted("plain/key-1.x"), "plain/key-1.x");
        assert_eq!(quoted(""), "''");
        assert_eq!(quoted("-x"), "'-x'");
        assert_eq!(quoted("it's 日本"), r"'it'\''s 日本'");
        assert_eq!(
            quoted("a\nö\u{202e}'"),
            r#""$(printf 'a\012ö\342\200\256\047')""#
        );
    }

    /// Runs `script` in each shell that is installed, which includes at least `sh`.
    #[cfg(unix)]
    fn in_every_shell(script: &str) -> Vec<std::process::Output> {
        let run = |shell| {
            std::process::Command::new(shell)
                .args(["-c", script])
                .output()
        };
        let others = ["dash", "bash", "ksh", "zsh"]
            .map(run)
            .into_iter()
            .flatten();
        others.chain([run("sh").unwrap()]).collect()
    }

    #[test]
    #[cfg(unix)]
    fn every_shell_reads_the_text_back() {
        let parts = [
            "",
            "\n",
            "'",
            "\\",
            "-",
            "%s",
            "$(echo x) `echo y`",
            "\"!",
            "\t1",
            "=~*",
            "🦀\u{200b}",
        ];
        let pairs = parts
            .iter()
            .flat_map(|one| parts.map(|other| format!("{one}{other}")));
        let texts: Vec<_> = pairs.flat_map(|text| [format!("{text}\n"), text]).collect();
        let words: Vec<_> = texts.iter().map(|text| quoted(text)).collect();

        let expected: String = texts.iter().flat_map(|text| ["<", text, ">"]).collect();
        for output in in_every_shell(&format!("printf '<%s>' {}", words.join(" "))) {
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
        }
    }

    #[test]
    #[cfg(unix)]
    fn no_shell_runs_a_command_for_text_with_a_zero_byte() {
        for output in in_every_shell(&format!("echo {}", quoted("a\0b"))) {
            assert!(!output.status.success() && output.stdout.is_empty());
        }
    }
}
