use crate::cluster::members::address_of;
use crate::cluster::world::Cluster;
use crate::invariants::Violation;
use troupe_membership::MemberState;

pub(crate) const UP: &str = "at rest, every node reports every running one as up";
pub(crate) const DOWN: &str = "a node that ended or hangs is reported as down by every running one";
pub(crate) const MOVED: &str = "at rest, every node knows the present address of every running one";

/// Checks that running nodes report the running ones as up, and the others as down.
pub(crate) fn check(cluster: &Cluster) -> Result<(), Violation> {
    for node in 0..cluster.machines.len() {
        let (invariant, state) = match cluster.is_running(node) {
            true => (UP, MemberState::Up),
            false => (DOWN, MemberState::Down),
        };
        if published(cluster, node).any(|(_, published)| published != state) {
            let what = format!(
                "node {node}: {:?}",
                published(cluster, node).collect::<Vec<_>>()
            );
            return Err(Violation { invariant, what });
        }
        let machine = &cluster.machines[node];
        let others = (0..cluster.machines.len()).filter(|other| cluster.is_running(*other));
        let processes = others.filter_map(|other| cluster.machines[other].process.as_ref());
        let mut known =
            processes.filter_map(|process| process.member.core.members().get(machine.id));
        if cluster.is_running(node) && known.any(|member| member.addr != address_of(machine)) {
            return Err(Violation {
                invariant: MOVED,
                what: format!("node {node}"),
            });
        }
    }
    Ok(())
}

/// The state that each other running node reports for this one.
fn published(cluster: &Cluster, node: usize) -> impl Iterator<Item = (usize, MemberState)> {
    let id = cluster.machines[node].id;
    let others = (0..cluster.machines.len())
        .filter(move |other| *other != node && cluster.is_running(*other));
    others.filter_map(move |other| {
        let process = cluster.machines[other].process.as_ref()?;
        Some((other, process.member.core.members().state(id)))
    })
}
