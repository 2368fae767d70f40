//! Clients that follow a range through random nodes. They must receive the final state of every
//! item.

use super::client::{ClientRequest, RequestNumber};
use super::invariants::{followed, readable};
use super::polls::PollTarget;
use super::world::Cluster;
use crate::invariants::{Violation, rest};
use crate::keyspace::ItemIndex;
use crate::oracle::Writes;
use troupe_causality::SeenMarker;
use troupe_shard::ShardCore;
use troupe_store::range::KeyRange;

impl Cluster {
    /// A follower's next request. `None` if the client is not a follower.
    pub(super) fn follow(&mut self, client: usize) -> Option<ClientRequest> {
        let narrows = self.is_alone() && self.random.percent(5);
        let follower = self.clients[client].follower.as_mut()?;
        if narrows {
            // The marker stays valid for the narrower range.
            follower.range = KeyRange::prefix("a");
        }
        Some(ClientRequest::Poll(PollTarget::Range {
            partition: follower.partition,
            range: follower.range.clone(),
            marker: follower.marker.clone(),
        }))
    }

    pub(super) fn follower_receives(
        &mut self,
        client: usize,
        changed: Vec<(ItemIndex, Writes)>,
        marker: SeenMarker,
    ) {
        let Some(follower) = &mut self.clients[client].follower else {
            return;
        };
        for (at, live) in changed {
            follower.view[at.0] = live;
        }
        follower.marker = Some(marker);
    }

    /// Sets whether the followers' copies of an item may differ from it.
    pub(super) fn excuse_followers(&mut self, at: ItemIndex, is_excused: bool) {
        for follower in self
            .clients
            .iter_mut()
            .filter_map(|client| client.follower.as_mut())
        {
            follower.excused[at.0] = is_excused;
        }
    }

    /// Checks that these changes give a follower every write that was promised when the read began.
    pub(super) fn check_followed(
        &mut self,
        node: usize,
        poll: RequestNumber,
        promised: &[(ItemIndex, Writes)],
        changed: &[(ItemIndex, Writes)],
    ) -> Result<(), Violation> {
        let Some(client) = self.poll_of(node, poll).map(|poll| poll.client) else {
            return Ok(());
        };
        let Some(follower) = &self.clients[client].follower else {
            return Ok(());
        };
        for (at, promised) in promised {
            let fresh = changed
                .iter()
                .find(|(changed, _)| changed == at)
                .map(|(_, live)| live);
            let view = fresh.unwrap_or_else(|| follower.view(*at));
            readable::check(&self.oracle, *at, promised, view)?;
        }
        Ok(())
    }

    /// Restarts the followers whose polls failed, now that all nodes are up.
    pub(super) fn followers_come_back(&mut self) -> Result<(), Violation> {
        for client in 0..self.clients.len() {
            if !self.clients[client].waits()
                && let Some(wish) = self.follow(client)
            {
                let node = self.any_with_role();
                self.asks(node, client, wish)?;
            }
        }
        self.come_to_rest()
    }

    /// Checks that no waiting poll has missed a change when the run is at rest.
    pub(super) fn check_polls(&mut self) -> Result<(), Violation> {
        self.followers_come_back()?;
        for client in self
            .clients
            .iter()
            .filter(|client| client.follower.is_some())
        {
            followed::check_waits(client.waits())?;
        }
        for process in self
            .machines
            .iter()
            .filter_map(|machine| machine.process.as_ref())
        {
            if self.is_alone() {
                rest::check_pollers(
                    process.shards.iter().map(ShardCore::poller_count).sum(),
                    process.polls.len(),
                )?;
            }
            for poll in process.polls.values() {
                match &poll.wants {
                    PollTarget::Item { at, token } => {
                        followed::check_asleep(self, *at, &token.seen)?;
                    }
                    PollTarget::Range {
                        partition, range, ..
                    } => {
                        let Some(follower) = &self.clients[poll.client].follower else {
                            continue;
                        };
                        for at in ItemIndex::all()
                            .filter(|at| at.is_in(*partition, range) && !follower.excused[at.0])
                        {
                            followed::check_view(self, at, follower.view(at))?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
