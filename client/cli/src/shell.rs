//! Runs what the user has written in the system's shell: `sh`, or `cmd.exe` on Windows.

use std::path::Path;
use std::process::Command;

/// The variable that gives the shell the file to edit, so that its path needs no quoting.
const FILE_VARIABLE: &str = "K2V_EDITED_FILE";

/// Parses an option whose command gets keys in variables.
pub(crate) fn parse_line(line: &str) -> Result<String, &'static str> {
    if cfg!(windows) && pastes_a_key(line) {
        return Err(
            "cmd.exe would run a part of a key such as `a&b` as a command: let your program read \
             the variable itself",
        );
    }
    Ok(line.to_owned())
}

#[cfg(not(windows))]
pub(crate) fn command(line: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]);
    shell
}

#[cfg(windows)]
pub(crate) fn command(line: &str) -> Command {
    use std::os::windows::process::CommandExt;

    // `/D` skips the user's start-up commands, which may print.
    let mut shell = Command::new("cmd.exe");
    shell.args(["/D", "/S", "/C"]);

    // With `/S`, it takes off the outer quotes and leaves all others. It does not know `\"`, which
    // `arg` would write.
    shell.raw_arg(format!("\"{line}\""));
    shell
}

/// `editor` may contain arguments, as the variables VISUAL and EDITOR do.
pub(crate) fn editor_command(editor: &str, file: &Path) -> Command {
    let mut shell = if cfg!(windows) {
        command(&format!("{editor} \"%{FILE_VARIABLE}%\""))
    } else {
        command(&format!("{editor} \"${FILE_VARIABLE}\""))
    };
    shell.env(FILE_VARIABLE, file);
    shell
}

/// Unlike `sh`, `cmd.exe` replaces `%NAME%` before it parses a line, and other users may choose keys.
fn pastes_a_key(line: &str) -> bool {
    let line = line.to_ascii_uppercase();
    line.contains("%K2V_PARTITION_KEY") || line.contains("%K2V_SORT_KEY")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_with_which_cmd_pastes_a_key_is_recognised() {
        assert!(pastes_a_key("echo %K2V_PARTITION_KEY%"));
        assert!(pastes_a_key(r#"echo "%k2v_sort_key:~0,9%""#));
        assert!(!pastes_a_key("notify %K2V_EVENT% --from K2V_SORT_KEY"));
    }
}
