//! Status reports on the connectivity to other nodes: links, the control plane and membership.

use super::{WorkerId, of_worker, short, worker};
use crate::rpc::Peering;
use troupe_admin::{AlarmKind, JobReport};
use troupe_control::{Control, Readiness};
use troupe_membership::{MemberState, Membership};
use troupe_transport::Transport;

pub(super) fn links(peering: &Peering) -> JobReport {
    let links = peering.tcp.links();
    let up = links.values().filter(|link| link.is_up).count();
    let traffic = peering.tcp.traffic();

    let mut report = JobReport::default();
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    count(
        "peers_known",
        "Other nodes that this node knows.",
        links.len() as u64,
    );
    count(
        "peers_connected",
        "Other nodes that this node is connected to.",
        up as u64,
    );
    let help = "Frames sent to other nodes. A long message takes several.";
    count("rpc_sent_frames_total", help, traffic.frames_sent);
    count(
        "rpc_sent_bytes_total",
        "Bytes of messages sent to other nodes.",
        traffic.bytes_sent,
    );
    count(
        "rpc_writes_total",
        "Socket writes that carried messages to other nodes.",
        traffic.writes,
    );
    let help = "Frames received from other nodes. A long message takes several.";
    count("rpc_received_frames_total", help, traffic.frames_received);
    count(
        "rpc_received_bytes_total",
        "Bytes of messages received from other nodes.",
        traffic.bytes_received,
    );

    for duplicate in peering.duplicates() {
        let text = format!(
            "{duplicate}: find out which is the copy, and keep it stopped. If the original has \
             exited, start it after that. To turn the copy into a new node, move everything out of \
             its `metadata_dir`"
        );
        report
            .alarms
            .push(AlarmKind::DuplicateNodeId.raise(text).about(duplicate));
    }
    report
}

pub(super) fn control(control: &Control) -> JobReport {
    let status = control.status();
    let is_current = control.is_current();
    let mut worker = worker(WorkerId::Control, "Control exchange", !is_current);
    worker.freeform = vec![match status.readiness {
        Readiness::Joining => "waiting for contact with a cluster".to_owned(),
        Readiness::AgreedAt(_) if is_current => {
            "agreed with a majority of the nodes with a role".to_owned()
        }
        Readiness::AgreedAt(_) => {
            "no contact with a majority of the nodes with a role for too long".to_owned()
        }
        Readiness::Alone => "nothing can be decided without this node".to_owned(),
    }];
    let foreign = status
        .foreign
        .iter()
        .map(|node| format!("node {} belongs to another cluster", short(*node)));
    worker.freeform.extend(foreign);
    of_worker(worker)
}

pub(super) fn membership(membership: &Membership) -> JobReport {
    let members = membership.members();
    let count = |state: MemberState| {
        members
            .iter()
            .filter(|(_, member)| member.state == state)
            .count()
    };
    let up = count(MemberState::Up);
    let suspected = count(MemberState::Suspected);
    let down = count(MemberState::Down);
    let mut worker = worker(WorkerId::Membership, "Membership", false);
    worker.freeform = vec![format!(
        "other nodes: {up} up, {suspected} suspected, {down} down"
    )];
    of_worker(worker)
}
