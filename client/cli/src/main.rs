//! `k2v-cli`: K2V servers from the command line, for scripts and for interactive use.
//!
//! Each command has one file with its arguments, its help and its implementation. [`scripting`]
//! holds the commands whose syntax and output scripts rely on. [`interactive`] holds the
//! higher-level commands for interactive use.

mod address;
mod args;
mod connection;
mod encoding;
mod failure;
mod filter;
mod help;
mod interactive;
mod manual;
mod mistyped_options;
mod output;
mod records;
mod scripting;
mod session;
mod shell;
mod terminal;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::args::Command;
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::terminal::Terminal;

fn main() -> ExitCode {
    manual::complete(args::command);
    let arguments: Vec<_> = std::env::args_os().collect();
    let cli = match args::parse(&arguments) {
        Ok(cli) => cli,
        Err(error) => return refuse(&error, &arguments),
    };

    let mut session = Session::new(cli.globals);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let done = match runtime {
        Ok(runtime) => runtime.block_on(run(cli.command, &mut session)),
        Err(error) => Err(Failure::io("start")(error)),
    };

    // Flush the output even after a failure.
    let flushed = session.out.flush();
    match done.and(flushed) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the output early, which is not an error.
        Err(Failure::OutputClosed) => ExitCode::SUCCESS,
        Err(Failure::Command(code)) => code.into(),
        Err(failure) => {
            if session.globals.debug {
                session.terminal.remark(&format!("debug: {failure:?}"));
            }
            session.terminal.failure(&failure);
            failure.exit().into()
        }
    }
}

/// Prints clap's usage error, or the requested help or version, and returns the exit code. A usage
/// error is printed as JSON if the arguments request JSON output.
fn refuse(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    if error.use_stderr() && args::ask_for_json(arguments) {
        Terminal::new(false, true).failure(&Failure::usage(args::sentence(error)));
        return Exit::Usage.into();
    }
    // A closed output is not an error.
    let _ = error.print();
    if error.use_stderr() {
        Exit::Usage.into()
    } else {
        ExitCode::SUCCESS
    }
}

async fn run(command: Command, session: &mut Session) -> Result<(), Failure> {
    match command {
        Command::Get(get) => get.run(session).await,
        Command::Set(set) => set.run(session).await,
        Command::SetMany(set) => set.run(session).await,
        Command::GetMany(get) => get.run(session).await,
        Command::Pop(pop) => pop.run(session).await,
        Command::Incr(incr) => incr.run(session).await,
        Command::Touch(touch) => touch.run(session).await,
        Command::Transact(transact) => transact.run(session).await,
        #[cfg(unix)]
        Command::Lock(lock) => lock.run(session).await,
        #[cfg(unix)]
        Command::Enqueue(enqueue) => enqueue.run(session).await,
        #[cfg(unix)]
        Command::Work(work) => work.run(session).await,
        #[cfg(unix)]
        Command::Queue(stats) => stats.run(session).await,
        Command::RateLimit(limit) => limit.run(session).await,
        Command::Put(put) => put.run(session).await,
        Command::Rm(rm) => rm.run(session).await,
        Command::Take(take) => take.run(session).await,
        Command::Ls(ls) => ls.run(session).await,
        Command::Find(find) => find.run(session).await,
        Command::Du(du) => du.run(session).await,
        Command::Watch(watch) => watch.run(session).await,
        Command::Conflicts(conflicts) => conflicts.run(session).await,
        Command::Resolve(resolve) => resolve.run(session).await,
        Command::Export(export) => export.run(session).await,
        Command::Import(import) => import.run(session).await,
        Command::Copy(copy) => copy.run(session).await,
        Command::Doctor(doctor) => doctor.run(session).await,
        Command::Profile(profile) => profile.run(session),
        Command::Insert(insert) => insert.run(session).await,
        Command::Read(read) => read.run(session).await,
        Command::List(list) => list.run(session).await,
        Command::Delete(delete) => delete.run(session).await,
        Command::PollItem(poll) => poll.run(session).await,
        Command::PollRange(poll) => poll.run(session).await,
        Command::ReadIndex(read) => read.run(session).await,
        Command::ReadRange(read) => read.run(session).await,
        Command::DeleteRange(delete) => delete.run(session).await,
        Command::Completions(completions) => completions.run(session),
        Command::Man(man) => man.run(args::command()),
    }
}
