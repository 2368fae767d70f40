use super::{Violation, require};
use crate::oracle::{Histories, Oracle, WriteId};

/// Checks a write at the moment when it is acknowledged.
pub(crate) fn check(oracle: &Oracle, held: &Histories, id: WriteId) -> Result<(), Violation> {
    let is_held = held.of(oracle.tried(id).item).known.contains(id);
    require("acknowledged means durable", is_held, || format!("{id:?} is acknowledged and not on disk"))
}
