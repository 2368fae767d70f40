//! Notices a restored store ([`restores`]), and repairs a damaged one: on an operator's order ([`repair`]), or when a
//! reader finds the damage ([`damaged_rows`]). A damaged snapshot is refused ([`checksums`]).

pub(crate) mod checksums;
pub(crate) mod damaged_rows;
pub(crate) mod repair;
pub(crate) mod restores;
