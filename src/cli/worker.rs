use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, fields, or_dash, table};
use clap::{Args, Subcommand};
use troupe_admin::api;
use troupe_admin::model::{
    LocalGetWorkerInfoRequest, LocalGetWorkerVariableRequest, LocalListWorkersRequest,
    WorkerInfoResp, WorkerStateResp, WorkerVariable,
};
use troupe_config::{Bytes, duration};

#[derive(Debug, Subcommand)]
pub(super) enum WorkerCommand {
    /// List the background workers
    List(ListArgs),
    /// Show the details of a worker
    Info {
        /// The worker's id, as `worker list` prints it
        tid: u64,
    },
    /// Show the worker variables
    Get {
        /// Show the variables of every node
        #[arg(short, long)]
        all_nodes: bool,
        /// Show only this variable
        variable: Option<String>,
    },
    /// Set a worker variable; it persists across restarts
    Set {
        /// Set the variable on every node
        #[arg(short, long)]
        all_nodes: bool,
        /// The variable's name, as `worker get` prints it
        variable: String,
        /// The new value
        value: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Include every node
    #[arg(short, long)]
    all_nodes: bool,
    /// Only busy workers
    #[arg(short, long)]
    busy: bool,
    /// Only workers whose last attempt failed
    #[arg(short, long)]
    errors: bool,
}

pub(super) async fn run(client: &Client, command: WorkerCommand) -> Result<Report, CliError> {
    match command {
        WorkerCommand::List(args) => list(client, &args).await,
        WorkerCommand::Info { tid } => info(client, tid).await,
        WorkerCommand::Get {
            all_nodes,
            variable,
        } => {
            let body = LocalGetWorkerVariableRequest { variable };
            let answers = client
                .post(api::GetWorkerVariable, &[nodes(all_nodes)], &body)
                .await?;
            let rows = answers.success.iter().flat_map(|(node, variables)| {
                variables
                    .iter()
                    .map(|(name, value)| vec![short(node), name.clone(), in_units(name, value)])
            });
            let text = table(&["Node", "Variable", "Value"], rows);
            Ok(Report::new(&answers, text).failing(failure(&answers.error)))
        }
        WorkerCommand::Set {
            all_nodes,
            variable,
            value,
        } => {
            let body = WorkerVariable { variable, value };
            let answers = client
                .post(api::SetWorkerVariable, &[nodes(all_nodes)], &body)
                .await?;
            let rows = answers.success.iter();
            let rows = rows.map(|(node, set)| {
                vec![
                    short(node),
                    set.variable.clone(),
                    in_units(&set.variable, &set.value),
                ]
            });
            let text = table(&["Node", "Variable", "Value"], rows);
            Ok(Report::new(&answers, text).failing(failure(&answers.error)))
        }
    }
}

async fn list(client: &Client, args: &ListArgs) -> Result<Report, CliError> {
    let wanted = LocalListWorkersRequest {
        busy_only: args.busy,
        error_only: args.errors,
    };
    let answers = client
        .post(api::ListWorkers, &[nodes(args.all_nodes)], &wanted)
        .await?;

    let mut head = vec![
        "TID", "State", "Name", "Queue", "Progress", "Errors", "Consec", "Last",
    ];
    if args.all_nodes {
        head.insert(0, "Node");
    }
    let rows = answers.success.iter().flat_map(|(node, workers)| {
        workers.iter().map(move |worker| {
            let mut row = row(worker);
            if args.all_nodes {
                row.insert(0, short(node));
            }
            row
        })
    });
    let text = table(&head, rows);
    Ok(Report::new(&answers, text).failing(failure(&answers.error)))
}

/// Formats the value of a worker variable. If the variable's name contains "bytes", appends the
/// size in readable units.
fn in_units(name: &str, value: &str) -> String {
    match value.parse() {
        Ok(bytes) if name.contains("bytes") => format!("{value} ({})", Bytes(bytes)),
        _ => value.to_owned(),
    }
}

fn ago(seconds: u64) -> String {
    format!("{} ago", duration(seconds))
}

fn row(worker: &WorkerInfoResp) -> Vec<String> {
    vec![
        worker.id.to_string(),
        state(worker.state),
        worker.name.clone(),
        or_dash(worker.queue_length),
        or_dash(worker.progress.clone()),
        worker.errors.to_string(),
        worker.consecutive_errors.to_string(),
        or_dash(worker.last_error.as_ref().map(|error| ago(error.secs_ago))),
    ]
}

fn state(state: WorkerStateResp) -> String {
    match state {
        WorkerStateResp::Busy => "Busy".to_owned(),
        WorkerStateResp::Throttled { duration_secs } => format!("Busy, waits {duration_secs:.1} s"),
        WorkerStateResp::Idle => "Idle".to_owned(),
        WorkerStateResp::Done => "Done".to_owned(),
    }
}

async fn info(client: &Client, id: u64) -> Result<Report, CliError> {
    let body = LocalGetWorkerInfoRequest { id };
    let answers = client
        .post(api::GetWorkerInfo, &[nodes(false)], &body)
        .await?;

    let mut text = String::new();
    for worker in answers.success.values() {
        let mut rows = vec![
            ("Task id", worker.id.to_string()),
            ("Worker name", worker.name.clone()),
            ("Worker state", state(worker.state)),
            ("Total errors", worker.errors.to_string()),
            ("Consecutive errs", worker.consecutive_errors.to_string()),
        ];
        if let Some(error) = &worker.last_error {
            rows.push((
                "Last error",
                format!("{}, {}", error.message, ago(error.secs_ago)),
            ));
        }
        rows.extend(
            worker
                .progress
                .clone()
                .map(|progress| ("Progress", progress)),
        );
        rows.extend(
            worker
                .queue_length
                .map(|length| ("Queue length", length.to_string())),
        );
        rows.extend(worker.freeform.iter().map(|line| ("", line.clone())));
        text += &fields(&rows);
    }
    Ok(Report::new(&answers, text).failing(failure(&answers.error)))
}
