//! Waits until a cluster has converged after the last fault.

use crate::cluster::{Member, TIMEOUT, TestCluster};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

impl TestCluster {
    /// Waits until each running node is linked with every other one, but for those that were
    /// removed.
    pub(crate) fn wait_until_linked(&mut self) -> Result<(), String> {
        self.wait_until("all nodes are linked", |cluster| {
            for at in cluster
                .insiders()
                .into_iter()
                .filter(|&at| cluster.is_running(at))
            {
                let answer = cluster
                    .ask(at, "/v2/GetClusterStatus")
                    .map_err(|error| error.to_string())?;
                let status = answer.json();
                let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
                let up = |id: &str| {
                    nodes
                        .iter()
                        .any(|node| node["id"] == id && node["isUp"] == true)
                };
                let is_missed = |other: &&Member| {
                    other.process.is_some() && !other.is_cut_off && !up(&other.id)
                };
                if let Some(other) = cluster.members.iter().find(is_missed) {
                    return Err(format!("node {at} does not see {}", other.addr));
                }
            }
            Ok(())
        })
    }

    /// Waits until every shard is available, every replica is in sync, and no layout change is in
    /// progress.
    pub(crate) fn wait_until_whole(&mut self) -> Result<(), String> {
        self.wait_until("everything is served and nothing is missing", |cluster| {
            for at in cluster
                .insiders()
                .into_iter()
                .filter(|&at| cluster.is_running(at))
            {
                let gauges = cluster.gauges(at);
                let left = sum(
                    &gauges,
                    &["shards_receiving", "shards_recovering", "shards_dropping"],
                );
                if left != Some(0.0) {
                    return Err(format!("node {at} is not whole: {left:?} shards"));
                }
                if cluster.members[at].has_role && gauges.get("shards_ok") != Some(&1024.0) {
                    return Err(format!(
                        "node {at} serves {:?} shards",
                        gauges.get("shards_ok")
                    ));
                }
                if cluster.members[at].is_recovering || cluster.members[at].has_role {
                    let status = cluster.command(at, &["status"])?;
                    if status.contains("votes in no read") {
                        return Err(format!("node {at} votes in no read"));
                    }
                }
            }
            cluster.layout_is_settled()?;
            Ok(())
        })?;
        self.members
            .iter_mut()
            .for_each(|member| member.is_recovering = false);
        self.look();
        Ok(())
    }

    /// Waits until every pair of replicas was compared since a moment, and found equal.
    pub(crate) fn wait_until_equal(&mut self, since: Instant) -> Result<Duration, String> {
        self.wait_until("all replicas are equal", |cluster| {
            for at in cluster.replicas() {
                let gauges = cluster.gauges(at);
                let left = sum(
                    &gauges,
                    &[
                        "anti_entropy_never_compared",
                        "anti_entropy_waiting",
                        "anti_entropy_running",
                    ],
                );
                let oldest = gauges
                    .get("anti_entropy_oldest_seconds")
                    .map_or(f64::MAX, |seconds| seconds * 1000.0);
                if left != Some(0.0) || oldest > since.elapsed().as_millis() as f64 {
                    return Err(format!(
                        "node {at}: {left:?} comparisons left, the oldest {oldest} ms ago"
                    ));
                }
            }
            Ok(())
        })?;
        Ok(since.elapsed())
    }

    /// Whether one layout version is live.
    pub(crate) fn layout_is_settled(&self) -> Result<(), String> {
        let answer = self
            .ask(0, "/v2/GetClusterLayoutHistory")
            .map_err(|error| error.to_string())?;
        let history = answer.json();
        let versions = history["versions"].as_array().cloned().unwrap_or_default();
        let live = versions
            .iter()
            .filter(|row| row["status"] == "Current" || row["status"] == "Draining");
        if live.count() == 1 {
            Ok(())
        } else {
            Err(history.to_string())
        }
    }

    /// Polls `look` until it succeeds.
    pub(crate) fn wait_until(
        &mut self,
        what: &str,
        look: impl Fn(&TestCluster) -> Result<(), String>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let Err(seen) = look(self) else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(format!("not within {TIMEOUT:?}: {what}. Last seen: {seen}"));
            }
            self.look_after_processes();
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

fn sum(gauges: &BTreeMap<String, f64>, names: &[&str]) -> Option<f64> {
    names.iter().map(|name| gauges.get(*name).copied()).sum()
}
