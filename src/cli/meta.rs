use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, confirm, note, table};
use clap::Subcommand;
use serde_json::json;
use troupe_admin::api;
use troupe_base::limits::SHARD_COUNT;
use troupe_config::Config;
use troupe_control::NewCluster;
use troupe_node::{NewClusterPlan, RebuildResult};

/// The warning that `troupe meta snapshot` prints unless the cluster has a single node. It applies
/// to every node of a cluster, because a node cannot know which writes were acknowledged without
/// it.
const INCOMPLETE: &str = "warning: a snapshot has only one node's data. In a cluster it may lack acknowledged writes, \
                          above all after the node was down. `troupe backup create` backs up all of them.";

/// The warning that an operator must confirm for `rebuild-checksums`.
const REBUILD_WARNING: &str = "\
This command computes new checksums from the pages of `data.mdb` as they are now, so it trusts that file. The next start
checks every row, but it may not notice a page that is missing or outdated. In a cluster, the node would then delete the
missing items on the other replicas too. If those replicas are intact, start them and this node instead: it then fetches
its data from them. If you have a recent snapshot, restore it instead.
Rebuild the checksums?";

#[derive(Debug, Subcommand)]
pub(super) enum MetaCommand {
    /// Take a snapshot of a running node, as a directory from which the node can be started
    ///
    /// The snapshot contains only this node's data. In a cluster, it lacks the shards of other
    /// nodes, and may lack acknowledged writes, especially if the node was down recently. Use
    /// `troupe backup` to back up a whole cluster.
    Snapshot {
        /// Take a snapshot on every node, each on its own disk
        #[arg(short, long)]
        all: bool,
    },
    /// Turn the data of this stopped node, or of a snapshot, into a new cluster
    ///
    /// Use this command if the majority of a cluster is permanently lost, or to experiment on a
    /// clone. Buckets, keys and permissions are kept. The new cluster rejects the nodes of the old
    /// cluster, and new nodes join as usual.
    NewCluster {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Recompute the page checksums of this stopped node, trusting the current content of its store
    ///
    /// Use this command only if the node does not start because `data.sums` is missing or damaged,
    /// and the node can neither fetch its data from other nodes nor be restored. The next start
    /// checks every row, and needs disk space for a copy of the store.
    RebuildChecksums {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn snapshot(client: &Client, all: bool) -> Result<Report, CliError> {
    let answers = client
        .post(api::CreateMetadataSnapshot, &[nodes(all)], &())
        .await?;
    let health = client.get(api::GetClusterHealth, &[]).await;
    if !health.is_ok_and(|health| health.known_nodes == 1) {
        note!("{INCOMPLETE}");
    }
    let rows = answers
        .success
        .iter()
        .map(|(node, path)| vec![short(node), path.clone()]);
    let text = table(&["Node", "Snapshot"], rows);
    let paths: Vec<_> = answers.success.values().map(String::as_str).collect();
    Ok(Report::new(&answers, text)
        .short(paths.join("\n"))
        .failing(failure(&answers.error)))
}

pub(super) async fn new_cluster(config: &Config, is_confirmed: bool) -> Result<Report, CliError> {
    let plan = NewClusterPlan::prepare(config).await?;
    let NewCluster {
        version,
        others,
        shards_held,
        ..
    } = &plan.cluster;

    let mut question = format!(
        "This node holds {shards_held} of {SHARD_COUNT} shards of layout version {version}. The new cluster has only \
         this node's data: writes that were acknowledged while this node was away or behind may be missing"
    );
    if *shards_held < SHARD_COUNT {
        question += &format!(
            ", and all items of the other {} shards are missing",
            SHARD_COUNT - shards_held
        );
    }
    question += match others.is_empty() {
        true => ".",
        false => {
            ". The other nodes of the old cluster keep their data, and cannot join the new cluster with it."
        }
    };
    if let Err(declined) = confirm(is_confirmed, &format!("{question} Make it?")) {
        plan.cancel().await?;
        return Err(declined);
    }

    // Creating the new cluster uses layout version `version + 1`, so the operator's next version is
    // `version + 2`.
    let node = plan.node.to_string();
    let next_version = version + 2;
    let answer = json!({ "node": node, "shardsHeld": shards_held, "oldLayoutVersion": version });
    plan.make().await?;

    let text = format!(
        "{question}\n\nThis node is a cluster by itself now, with the id {node}. Remove the old nodes from `bootstrap_peers`, set `replication_factor = 1`, give `[backup]` a new repository if it has one, and start it. \
         It keeps one copy of each item.\n\nFor three copies, start two nodes with an empty `metadata_dir`, set \
         `replication_factor = 3` on all, and run:\n\n    troupe node connect ID@HOST:PORT      # for each new node\n    \
         troupe layout assign ID -z ZONE -c SIZE    # for each new node\n    troupe layout config --replication-factor 3\n    \
         troupe layout apply --version {next_version}"
    );
    Ok(Report::new(&answer, text).short(node))
}

pub(super) fn rebuild_checksums(config: &Config, is_confirmed: bool) -> Result<Report, CliError> {
    confirm(is_confirmed, REBUILD_WARNING)?;
    let result = troupe_node::rebuild_checksums(config)?;

    let dir = config.metadata_dir.display().to_string();
    let text = match result {
        RebuildResult::Rebuilt => format!(
            "The checksums in {dir} now match the present content of `data.mdb`. Start the node: it \
             first checks every row, and copies the valid rows into a new file. Then run `troupe status`."
        ),
        RebuildResult::NotNeeded => format!(
            "The checksums in {dir} are intact, so nothing was changed. If the node reports damage, \
             a rebuild would only hide it: follow the advice in the node's error."
        ),
    };
    Ok(Report::new(&json!({ "metadataDir": dir }), text))
}
