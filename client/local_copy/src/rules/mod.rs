//! The rules of a local copy, as functions and state machines without I/O. Begin with [`record`].

pub(crate) mod agenda;
pub(crate) mod index_key;
pub(crate) mod key_range;
pub(crate) mod merge_fields;
pub(crate) mod position;
pub(crate) mod receipt;
pub(crate) mod record;
pub(crate) mod seen;
pub(crate) mod turns;
pub(crate) mod value;
