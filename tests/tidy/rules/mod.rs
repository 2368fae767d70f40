//! One file per rule.

mod behaviours;
mod deploy;
mod documents;
mod grants;
mod io;
mod names;
mod pasted_blocks;
mod places;
mod type_names;
mod words;

use crate::Rule;
use crate::source::Source;

const RULES: &[Rule] = &[
    deploy::rule,
    documents::rule,
    grants::rule,
    io::rule,
    names::rule,
    pasted_blocks::rule,
    places::rule,
    words::rule,
];

pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let of_each_file = sources
        .iter()
        .flat_map(|source| RULES.iter().flat_map(|rule| rule(source)));
    of_each_file
        .chain(type_names::rule(sources))
        .chain(behaviours::rule(sources))
        .collect()
}
