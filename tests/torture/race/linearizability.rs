//! Checks that the operations on one item are those of a compare-and-swap register. The search is not ours: it is the
//! algorithm of Wing, Gong and Lowe ("Testing for linearizability", 2017) in the crate `todc-utils`.
//!
//! A write with an unknown outcome may take effect at any later time, or never. Every value that took effect was read:
//! by the writer that replaced it, or by the read after the race. So such a write is left out if nobody read its value,
//! and otherwise counts as a success that has not returned yet.

use super::record::{Operation, Step};
use std::collections::BTreeMap;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

/// `None` is the absent item.
type RegisterValue = Option<String>;

#[derive(Clone, Debug)]
enum RegisterOperation {
    Read(RegisterValue),
    Swap { expected: RegisterValue, new: String },
    Refusal { expected: RegisterValue, found: RegisterValue },
}

struct Register;

impl Specification for Register {
    type State = RegisterValue;
    type Operation = RegisterOperation;

    fn init() -> RegisterValue {
        None
    }

    fn apply(operation: &RegisterOperation, state: &RegisterValue) -> (bool, RegisterValue) {
        match operation {
            RegisterOperation::Read(value) => (value == state, state.clone()),
            RegisterOperation::Swap { expected, new } => (expected == state, Some(new.clone())),
            RegisterOperation::Refusal { expected, found } => {
                (expected != state && found == state, state.clone())
            }
        }
    }
}

/// Whether the history of one item is linearizable, and each of its ETags names one value.
pub(super) fn is_linearizable(history: &[&Operation]) -> bool {
    let mut values: BTreeMap<&str, RegisterValue> = BTreeMap::new();
    for operation in history {
        let (etag, value) = match &operation.step {
            Step::Read { value, etag } => (etag, value.clone()),
            Step::Written { value, etag, .. } => (etag, Some(value.clone())),
            Step::Refused { .. } | Step::Unknown { .. } => continue,
        };
        if *values.entry(etag).or_insert(value.clone()) != value {
            return false;
        }
    }
    let mut events = Vec::new();
    for (process, Operation { began_us, ended_us, step, .. }) in history.iter().enumerate() {
        let (operation, ended_us) = match step.clone() {
            Step::Read { value, .. } => (RegisterOperation::Read(value), *ended_us),
            Step::Written { expected, value, .. } => {
                (RegisterOperation::Swap { expected, new: value }, *ended_us)
            }
            Step::Refused { expected, found_etag } => {
                let Some(found) = values.get(found_etag.as_str()).cloned() else { return false };
                (RegisterOperation::Refusal { expected, found }, *ended_us)
            }
            Step::Unknown { expected, value } if values.values().flatten().any(|read| *read == value) => {
                (RegisterOperation::Swap { expected, new: value }, u64::MAX)
            }
            Step::Unknown { .. } => continue,
        };
        events.push((*began_us, process, Action::Call(operation.clone())));
        events.push((ended_us, process, Action::Response(operation)));
    }
    // Within one microsecond calls come first, so that the operations count as concurrent.
    events.sort_by_key(|(at_us, _, action)| (*at_us, matches!(action, Action::Response(_))));
    let actions: Vec<_> = events.into_iter().map(|(_, process, action)| (process, action)).collect();
    actions.is_empty() || WGLChecker::<Register>::is_linearizable(History::from_actions(actions))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In these histories a value is its own ETag, and the empty text is the absent item.
    fn value(text: &str) -> RegisterValue {
        Some(text.to_owned()).filter(|text| !text.is_empty())
    }

    fn read(text: &str) -> Step {
        Step::Read { value: value(text), etag: text.to_owned() }
    }

    fn written(expected: &str, new: &str) -> Step {
        Step::Written { expected: value(expected), value: new.to_owned(), etag: new.to_owned() }
    }

    fn refused(expected: &str, found: &str) -> Step {
        Step::Refused { expected: value(expected), found_etag: found.to_owned() }
    }

    fn unknown(expected: &str, new: &str) -> Step {
        Step::Unknown { expected: value(expected), value: new.to_owned() }
    }

    fn accepts<const N: usize>(steps: [(u64, u64, Step); N]) -> bool {
        let history = steps.map(|(began_us, ended_us, step)| Operation {
            key: String::new(),
            began_us,
            ended_us,
            step,
        });
        is_linearizable(&history.each_ref())
    }

    #[test]
    fn a_race_may_have_one_winner_but_not_two() {
        assert!(accepts([(1, 5, refused("", "a")), (2, 6, written("", "a")), (7, 8, read("a"))]));
        assert!(!accepts([(1, 5, written("", "b")), (2, 6, written("", "a")), (7, 8, read("a"))]));
    }

    #[test]
    fn a_read_may_miss_a_concurrent_write_but_not_an_acknowledged_one() {
        assert!(accepts([(1, 4, written("", "a")), (3, 5, read(""))]));
        assert!(!accepts([(1, 2, written("", "a")), (3, 5, read(""))]));
    }

    #[test]
    fn what_a_write_was_refused_for_is_there_for_every_later_read() {
        assert!(!accepts([(1, 9, written("", "a")), (2, 3, refused("", "a")), (4, 5, read(""))]));
        assert!(!accepts([(1, 2, refused("", "never read")), (3, 4, read(""))]));
        assert!(!accepts([(1, 2, written("", "a")), (3, 4, refused("a", "a"))]));
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_late_or_never_but_not_against_its_condition() {
        assert!(accepts([(1, 2, unknown("", "a")), (3, 4, read("")), (5, 6, read("a"))]));
        assert!(accepts([(1, 2, unknown("", "a")), (3, 4, written("", "b")), (5, 6, read("b"))]));
        assert!(!accepts([(1, 2, unknown("", "a")), (3, 4, written("", "b")), (5, 6, read("a"))]));
        assert!(!accepts([(1, 2, unknown("", "a")), (3, 4, read("a")), (5, 6, read(""))]));
    }

    #[test]
    fn a_value_that_nobody_may_have_written_is_found() {
        assert!(!accepts([(1, 2, written("", "a")), (3, 4, read("a and b"))]));
    }
}
