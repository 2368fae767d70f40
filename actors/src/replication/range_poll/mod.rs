//! Reading what changed in a range since a seen marker.

pub mod core;
pub mod marker;
pub mod shell;
pub mod sole;
