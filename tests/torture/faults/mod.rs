//! The faults that a run can inject. Each has a name, a step that injects it, and a step that
//! reverts it.

mod disks;
mod hostile;
mod links;
mod machines;
mod operators;
mod power;
mod processes;

use crate::cluster::TestCluster;
use rand::rngs::StdRng;

/// What a fault takes away, which decides which faults may be combined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The work of one node, or of all for a moment.
    Node,
    /// Something that one node had stored.
    Data,
    /// Packets.
    Link,
    /// Nothing: an operator changes something.
    Operator,
}

pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// Left out of a mixture unless it is named.
    pub(crate) is_on_request: bool,
    pub(crate) begin: Act,
    pub(crate) end: Act,
}

/// Injects the fault at the node of that number. An error is the reason why it could not be
/// injected, and breaks no promise.
type Act = fn(&mut TestCluster, usize, &mut StdRng) -> Result<(), String>;

const fn fault(name: &'static str, kind: Kind, begin: Act, end: Act) -> Fault {
    Fault {
        name,
        kind,
        is_on_request: false,
        begin,
        end,
    }
}

/// Every fault there is.
pub(crate) const ALL: &[Fault] = &[
    fault("kill", Kind::Node, processes::kill, processes::start),
    fault("stop", Kind::Node, processes::stop, processes::start),
    fault("hang", Kind::Node, processes::hang, processes::go_on),
    fault(
        "restart",
        Kind::Node,
        processes::restart_one_after_the_other,
        nothing,
    ),
    fault("restart-all", Kind::Node, processes::restart_all, nothing),
    fault("cut-node", Kind::Link, links::cut_node, links::reconnect),
    fault(
        "cut-halves",
        Kind::Link,
        links::cut_halves,
        links::reconnect,
    ),
    fault(
        "cut-one-way",
        Kind::Link,
        links::cut_one_way,
        links::reconnect,
    ),
    fault(
        "bridge",
        Kind::Link,
        links::leave_a_bridge,
        links::reconnect,
    ),
    fault("small-mtu", Kind::Link, links::narrow, links::reconnect),
    fault("delay", Kind::Link, links::delay, links::reconnect),
    fault("loss", Kind::Link, links::lose, links::reconnect),
    fault("reorder", Kind::Link, links::reorder, links::reconnect),
    fault(
        "new-address",
        Kind::Node,
        machines::renumber,
        machines::publish_address,
    ),
    fault("clock", Kind::Operator, machines::jump, machines::jump_back),
    fault(
        "no-clock",
        Kind::Node,
        machines::boot_without_clocks,
        machines::set_all_clocks,
    ),
    fault(
        "suspend",
        Kind::Node,
        operators::suspend,
        machines::set_all_clocks,
    ),
    fault("full-disk", Kind::Node, disks::fill, disks::empty),
    fault(
        "slow-disk",
        Kind::Operator,
        disks::slow_down,
        disks::speed_up,
    ),
    fault("power-cut", Kind::Node, power::cut, processes::start),
    fault("power-cut-all", Kind::Node, power::cut_all, nothing),
    fault("stalled-disk", Kind::Node, power::stall, power::resume),
    fault("slow-flushes", Kind::Node, power::slow_down, power::resume),
    fault(
        "failed-write",
        Kind::Node,
        power::fail,
        power::cut_after_failure,
    ),
    fault("limits", Kind::Node, machines::limit, machines::unlimit),
    fault("wipe", Kind::Data, disks::wipe, processes::start_recovering),
    fault(
        "rollback-killed",
        Kind::Data,
        disks::keep_image_of_killed,
        disks::put_back_killed,
    ),
    fault(
        "rollback-stopped",
        Kind::Data,
        disks::keep_image_of_stopped,
        disks::put_back_stopped,
    ),
    Fault {
        is_on_request: true,
        ..fault("bit-flip", Kind::Data, disks::flip_bits, nothing)
    },
    fault("add", Kind::Operator, operators::add, operators::take_away),
    fault(
        "remove",
        Kind::Operator,
        operators::remove,
        operators::give_back,
    ),
    fault(
        "replace",
        Kind::Operator,
        operators::replace,
        operators::replace_back,
    ),
    fault(
        "re-zone",
        Kind::Operator,
        operators::rezone,
        operators::converge,
    ),
    fault(
        "applies",
        Kind::Operator,
        operators::apply_at_once,
        operators::converge,
    ),
    fault("revoke", Kind::Operator, operators::revoke, nothing),
    fault("intruder", Kind::Operator, hostile::intrude, nothing),
    fault("http2-flood", Kind::Operator, hostile::flood, nothing),
];

pub(crate) fn needs_fake_clocks(name: &str) -> bool {
    matches!(name, "clock" | "no-clock" | "suspend")
}

pub(crate) fn needs_volatile_disks(name: &str) -> bool {
    matches!(
        name,
        "power-cut" | "power-cut-all" | "stalled-disk" | "slow-flushes" | "failed-write"
    )
}

/// Whether the fault cannot share a run with `full-disk`, whose file systems are in memory.
pub(crate) fn needs_block_device(name: &str) -> bool {
    name == "slow-disk" || needs_volatile_disks(name)
}

pub(crate) fn named(name: &str) -> Option<&'static Fault> {
    ALL.iter().find(|fault| fault.name == name)
}

fn nothing(_: &mut TestCluster, _: usize, _: &mut StdRng) -> Result<(), String> {
    Ok(())
}
