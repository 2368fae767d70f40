use super::{acknowledged, readable};
use crate::cluster::conditions::Expectation;
use crate::cluster::world::Cluster;
use crate::invariants::{Violation, dots, require};
use crate::oracle::{Oracle, WriteId, Writes};
use troupe_causality::{Dot, ETag};
use troupe_shard::{Condition, FailedCondition};

pub(crate) const ORDERED: &str =
    "a conditional write is decided by the state that the earlier ones left";
pub(crate) const CURRENT: &str =
    "a conditional write sees every write that was acknowledged before it began";

/// Checks a write that takes effect on top of the writes `known`, after the conditional writes
/// `decided`.
pub(crate) fn check_effect(
    oracle: &Oracle,
    id: WriteId,
    expectation: &Expectation,
    decided: &Writes,
    known: &Writes,
) -> Result<(), Violation> {
    let at = oracle.tried(id).item;
    let Some(condition) = expectation.condition else {
        return Ok(());
    };
    for (invariant, earlier) in [(ORDERED, decided), (CURRENT, &expectation.promised)] {
        // The values that the item held if the condition was true.
        let live = match condition {
            Condition::Absent | Condition::Matches(ETag::ABSENT) => Writes::default(),
            Condition::Matches(_) => expectation.live,
            Condition::Exists => known.without(&overwritten_by(oracle, earlier)),
        };
        let what =
            |why: &str| format!("{id:?} took effect if {condition:?}, after {earlier:?}: {why}");
        readable::check(oracle, at, earlier, &live).map_err(|broken| Violation {
            invariant,
            what: what(&broken.what),
        })?;
        require(
            invariant,
            condition != Condition::Exists || !oracle.are_deletions(&live),
            || what("no value was left"),
        )?;
    }
    Ok(())
}

/// Checks that a proposal has a new dot for each of its surviving writes of an item.
pub(crate) fn check_dots(
    oracle: &Oracle,
    survivors: &[WriteId],
    new: &[Dot],
) -> Result<(), Violation> {
    require(ORDERED, survivors.len() == new.len(), || {
        format!("{survivors:?} have the dots {new:?}")
    })?;
    require(
        dots::ONCE,
        new.iter().all(|dot| oracle.by_dot(*dot).is_none()),
        || format!("{new:?} of {survivors:?}"),
    )
}

/// Checks that a refusal has seen the promised values, and that every later read finds the values
/// that it names. Returns those.
pub(crate) fn check_refusal(
    cluster: &Cluster,
    id: WriteId,
    expectation: &Expectation,
    failed: &FailedCondition,
) -> Result<Writes, Violation> {
    let oracle = &cluster.oracle;
    let at = cluster.oracle.tried(id).item;
    let is_value = |other: &WriteId| oracle.tried(*other).value.is_some();
    let is_unseen = |other: &WriteId| {
        failed.etag == ETag::ABSENT
            || oracle
                .tried(*other)
                .dot
                .is_some_and(|dot| !failed.context.covers(dot))
    };
    let unseen: Writes = expectation
        .promised
        .without(&oracle.covered(at))
        .iter()
        .filter(is_value)
        .filter(is_unseen)
        .collect();
    require(CURRENT, unseen.is_empty(), || {
        format!("{id:?} was refused with {failed:?}, which lacks {unseen:?}")
    })?;
    let named = failed
        .context
        .pairs()
        .iter()
        .filter_map(|&(writer, time)| oracle.by_dot(Dot { writer, time }));
    let reasons: Writes = named
        .filter(|other| oracle.tried(*other).item == at)
        .filter(is_value)
        .collect();
    acknowledged::check_readers(cluster, at.shard(), reasons.iter())?;
    Ok(reasons)
}

fn overwritten_by(oracle: &Oracle, writes: &Writes) -> Writes {
    let mut overwritten = Writes::default();
    writes
        .without(&oracle.torn.without(&oracle.acknowledged))
        .iter()
        .for_each(|id| overwritten.extend(&oracle.tried(id).past));
    overwritten
}
