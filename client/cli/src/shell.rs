//! Runs user-supplied command lines in the system shell: `sh`, or `cmd.exe` on Windows.

use std::path::Path;
use std::process::Command;

/// The environment variable that passes the path of the file to edit to the shell, so that the path
/// needs no escaping.
const FILE_VARIABLE: &str = "K2V_EDITED_FILE";

/// Validates an option value that is a shell command line, such as `--exec`.
///
/// On Windows, rejects a line that expands `%K2V_PARTITION_KEY%` or `%K2V_SORT_KEY%`, because
/// `cmd.exe` could run part of the key as a command.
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

    // `/D` skips the user's AutoRun commands, which could write to the output.
    let mut shell = Command::new("cmd.exe");
    shell.args(["/D", "/S", "/C"]);

    // With `/S`, `cmd.exe` strips the outer quotes and keeps all inner quotes. Use `raw_arg`,
    // because `arg` would escape quotes as `\"`, which `cmd.exe` does not understand.
    shell.raw_arg(format!("\"{line}\""));
    shell
}

/// Builds the shell command that opens `file` in `editor`. `editor` may contain arguments, as the
/// variables `VISUAL` and `EDITOR` often do.
pub(crate) fn editor_command(editor: &str, file: &Path) -> Command {
    let mut shell = if cfg!(windows) {
        command(&format!("{editor} \"%{FILE_VARIABLE}%\""))
    } else {
        command(&format!("{editor} \"${FILE_VARIABLE}\""))
    };
    shell.env(FILE_VARIABLE, file);
    shell
}

/// Returns whether `line` expands the partition key or sort key variable with the `%NAME%` syntax
/// of `cmd.exe`.
///
/// Unlike `sh`, `cmd.exe` expands variables before it parses a line, so anyone who can choose a key
/// could inject a command.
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
