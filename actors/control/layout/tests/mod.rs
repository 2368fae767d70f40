mod hand_over;
// The test kit links another copy of this crate, whose types the unit tests cannot use. They compile its source instead.
#[expect(dead_code, unreachable_pub, reason = "the unit tests use a part of it")]
#[path = "../../../../tests/kit/layouts.rs"]
mod layouts;
mod routes;

use super::*;
pub(crate) use layouts::{versions, versions_of};
use std::sync::Arc;
use troupe_base::ids::NodeId;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}
