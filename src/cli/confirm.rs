use super::error::CliError;
use std::io::{self, BufRead, IsTerminal, Write};

/// Asks for confirmation of an irreversible action. Without a terminal, `--yes` is required.
pub(super) fn confirm(is_confirmed: bool, question: &str) -> Result<(), CliError> {
    if is_confirmed {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(CliError::NeedsYes { question: question.to_owned() });
    }
    ask(question, &mut io::stdin().lock(), &mut io::stderr())
}

fn ask(question: &str, answers: &mut impl BufRead, out: &mut impl Write) -> Result<(), CliError> {
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    answers.read_line(&mut answer).map_err(CliError::Input)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Declined),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for (answer, is_yes) in
            [("y\n", true), ("Yes\n", true), ("\n", false), ("", false), ("yellow\n", false)]
        {
            let mut shown = Vec::new();
            assert_eq!(ask("Delete it?", &mut answer.as_bytes(), &mut shown).is_ok(), is_yes, "{answer:?}");
            assert_eq!(shown, b"Delete it? [y/N] ");
        }
    }
}
