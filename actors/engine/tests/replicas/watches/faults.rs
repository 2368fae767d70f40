//! The faults that are injected during a run.

use super::{REPLICAS, Run};
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::limits::LINK_SILENCE_MS_MAX;

/// What is wrong with the cluster, again and again. One replica, the *victim*, is drawn for the
/// whole run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trouble {
    Nothing,
    /// The victim's messages take long.
    SlowNode,
    /// Its disk stalls for seconds.
    StalledDisk,
    /// Its link to one other node is down.
    CutLink,
    /// It falls silent, and its links go down only when they notice that.
    HungNode,
    /// Its links go down, its clients are dropped, and its change log ends. Its shards keep
    /// running.
    Restart,
    /// The same for all replicas at once.
    RestartOfAll,
    /// The victim is slow and is cut off for moments, while the disks of the others pause.
    Several,
}

impl Trouble {
    pub(super) const ALL: [Trouble; 8] = [
        Trouble::Nothing,
        Trouble::SlowNode,
        Trouble::StalledDisk,
        Trouble::CutLink,
        Trouble::HungNode,
        Trouble::Restart,
        Trouble::RestartOfAll,
        Trouble::Several,
    ];

    /// The longest virtual time for which a connected subscriber may lack an acknowledged write.
    pub(super) fn gap_max(self) -> Duration {
        Duration::from_millis(match self {
            Trouble::Nothing | Trouble::StalledDisk => 1000,
            Trouble::CutLink | Trouble::Restart => 2000,
            Trouble::SlowNode => 5000,
            Trouble::HungNode => LINK_SILENCE_MS_MAX + 2000,
            // No single fault.
            Trouble::RestartOfAll | Trouble::Several => u64::MAX,
        })
    }
}

impl Run {
    /// Causes the trouble once, and ends it.
    pub(super) async fn cause(&self, trouble: Trouble, victim: usize, other: usize) {
        let cluster = &self.cluster;
        let nodes = &self.cluster.nodes;
        match trouble {
            Trouble::Nothing | Trouble::SlowNode => {}
            Trouble::StalledDisk => {
                let time = self.time_below(8000);
                nodes[victim].disk.stall(time);
                sleep(time).await;
            }
            Trouble::CutLink => {
                cluster.network.sever(nodes[victim].id, nodes[other].id);
                sleep(self.time_below(4000)).await;
            }
            Trouble::HungNode => {
                self.down.replace(vec![victim]);
                nodes
                    .iter()
                    .for_each(|node| cluster.network.cut(nodes[victim].id, node.id));
                sleep(Duration::from_millis(LINK_SILENCE_MS_MAX)).await;
                cluster.sever(victim);
                sleep(self.time_below(3000)).await;
            }
            Trouble::Restart => self.restart(&[victim]).await,
            Trouble::RestartOfAll => self.restart(&Vec::from_iter(0..REPLICAS)).await,
            Trouble::Several => {
                let others = (0..REPLICAS).filter(|node| *node != victim);
                others.for_each(|node| nodes[node].disk.stall(self.time_below(1500)));
                sleep(self.time_below(1000)).await;
                cluster.sever(victim);
                sleep(self.time_below(200)).await;
            }
        }
        self.down.take();
        cluster.reconnect(victim);
    }

    async fn restart(&self, nodes: &[usize]) {
        self.down.replace(nodes.to_vec());
        nodes.iter().for_each(|node| self.cluster.sever(*node));
        sleep(self.time_below(2000)).await;
        for node in nodes {
            // The log ends as soon as the node's own clients have gone.
            while !self.cluster.nodes[*node]
                .shards
                .change_logs()
                .drop_if_unused(troupe_in_memory_cluster::BUCKET)
            {
                // This network still delivers a request that was sent before its link went down. A
                // restart would forget the resulting subscription, and so does another lost link.
                self.cluster.reconnect(*node);
                self.cluster.sever(*node);
                sleep(Duration::from_millis(10)).await;
            }
        }
        nodes.iter().for_each(|node| self.cluster.reconnect(*node));
    }

    /// Draws new delays for all links, for ever.
    pub(super) async fn keep_delaying(&self, trouble: Trouble, victim: usize) {
        let nodes = &self.cluster.nodes;
        let is_slow =
            |node| node == victim && matches!(trouble, Trouble::SlowNode | Trouble::Several);
        loop {
            for (from, to) in
                (0..nodes.len()).flat_map(|from| (0..nodes.len()).map(move |to| (from, to)))
            {
                let delay = self.time_below(if is_slow(from) || is_slow(to) { 60 } else { 6 });
                self.cluster
                    .network
                    .delay(nodes[from].id, nodes[to].id, delay);
            }
            sleep(Duration::from_millis(1) + self.time_below(100)).await;
        }
    }
}
