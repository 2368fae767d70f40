//! Checks that the operations on one item are linearizable as a compare-and-swap register.
//! Stateright's `LinearizabilityTester` searches for a valid order.
//!
//! A write with an unknown outcome may take effect at any later time, or never. Every value that
//! took effect was read, either by the writer that replaced it or by the read after the race. So a
//! write with an unknown outcome is omitted if nobody read its value, and otherwise counts as a
//! successful write that has not returned yet.
//!
//! The tester backtracks, which takes exponential time with ten racers. But no value is written
//! twice, so a value can be replaced only after all operations that saw it. With this extra rule,
//! every valid step leads to a complete order if one exists, so the search fails as soon as it
//! would have to backtrack. The rule can only reject orders, and never makes an invalid order
//! valid.

use super::record::{Operation, Step};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use std::cell::Cell;
use std::collections::BTreeMap;

/// `None` is the absent item.
type RegisterValue<'a> = Option<&'a str>;

#[derive(Clone, Copy, Debug)]
enum RegisterOperation<'a> {
    Read(RegisterValue<'a>),
    Swap {
        expected: RegisterValue<'a>,
        new: &'a str,
    },
    Refusal {
        expected: RegisterValue<'a>,
        found: RegisterValue<'a>,
    },
}

#[derive(Clone)]
struct Register<'a> {
    value: RegisterValue<'a>,
    /// The reads and refusals that have seen `value` so far.
    seen: usize,
    /// How many see each value in the whole history.
    observers: &'a BTreeMap<RegisterValue<'a>, usize>,
    /// The valid steps that the whole search may still take.
    steps_left: &'a Cell<usize>,
}

impl<'a> SequentialSpec for Register<'a> {
    type Op = RegisterOperation<'a>;
    /// Whether the operation could have had its recorded result.
    type Ret = bool;

    fn invoke(&mut self, operation: &RegisterOperation<'a>) -> bool {
        let is_valid = match *operation {
            RegisterOperation::Read(value) => value == self.value,
            RegisterOperation::Refusal { expected, found } => {
                expected != self.value && found == self.value
            }
            RegisterOperation::Swap { expected, .. } => {
                expected == self.value
                    && self.seen == self.observers.get(&expected).copied().unwrap_or(0)
            }
        };
        if !is_valid || self.steps_left.get() == 0 {
            return false;
        }
        self.steps_left.set(self.steps_left.get() - 1);
        (self.value, self.seen) = match *operation {
            RegisterOperation::Swap { new, .. } => (Some(new), 0),
            RegisterOperation::Read(_) | RegisterOperation::Refusal { .. } => {
                (self.value, self.seen + 1)
            }
        };
        true
    }
}

/// Whether the history of one item is linearizable, and each of its ETags names one value.
pub(super) fn is_linearizable(history: &[&Operation]) -> bool {
    let Some(operations) = register_operations(history) else {
        return false;
    };
    let mut observers = BTreeMap::new();
    let mut events = Vec::new();
    for (number, (began_us, ended_us, operation)) in operations.iter().enumerate() {
        if let RegisterOperation::Read(value) | RegisterOperation::Refusal { found: value, .. } =
            operation
        {
            *observers.entry(*value).or_default() += 1;
        }
        // Within one microsecond calls come first, so that the operations count as concurrent.
        events.extend([(*began_us, false, number), (*ended_us, true, number)]);
    }
    events.sort_unstable();
    let steps_left = Cell::new(operations.len());
    let register = Register {
        value: None,
        seen: 0,
        observers: &observers,
        steps_left: &steps_left,
    };
    let mut tester = LinearizabilityTester::new(register);
    // The tester's threads, each with the operation that it runs.
    let mut threads: Vec<Option<usize>> = vec![None; operations.len()];
    for (_, is_return, number) in events {
        let running = is_return.then_some(number);
        let thread = threads
            .iter()
            .position(|other| *other == running)
            .expect("a call precedes its return");
        threads[thread] = (!is_return).then_some(number);
        let recorded = match is_return {
            true => tester.on_return(thread, true),
            false => tester.on_invoke(thread, operations[number].2),
        };
        recorded.expect("a thread runs one operation at a time");
    }
    tester.is_consistent()
}

/// The operations with their beginning and end. `None` if an ETag names two values, or one that
/// nobody read or wrote.
fn register_operations<'a>(
    history: &[&'a Operation],
) -> Option<Vec<(u64, u64, RegisterOperation<'a>)>> {
    let mut values: BTreeMap<&str, RegisterValue<'a>> = BTreeMap::new();
    for operation in history {
        let (etag, value) = match &operation.step {
            Step::Read { value, etag } => (etag, value.as_deref()),
            Step::Written { value, etag, .. } => (etag, Some(value.as_str())),
            Step::Refused { .. } | Step::Unknown { .. } => continue,
        };
        if *values.entry(etag).or_insert(value) != value {
            return None;
        }
    }
    let mut operations = Vec::new();
    for Operation {
        began_us,
        ended_us,
        step,
        ..
    } in history.iter().copied()
    {
        let (operation, ended_us) = match step {
            Step::Read { value, .. } => (RegisterOperation::Read(value.as_deref()), *ended_us),
            Step::Written {
                expected, value, ..
            } => (
                RegisterOperation::Swap {
                    expected: expected.as_deref(),
                    new: value,
                },
                *ended_us,
            ),
            Step::Refused {
                expected,
                found_etag,
            } => {
                let found = *values.get(found_etag.as_str())?;
                (
                    RegisterOperation::Refusal {
                        expected: expected.as_deref(),
                        found,
                    },
                    *ended_us,
                )
            }
            Step::Unknown { expected, value }
                if values.values().flatten().any(|read| read == value) =>
            {
                (
                    RegisterOperation::Swap {
                        expected: expected.as_deref(),
                        new: value,
                    },
                    u64::MAX,
                )
            }
            Step::Unknown { .. } => continue,
        };
        operations.push((*began_us, ended_us, operation));
    }
    Some(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In these histories a value is its own ETag, and the empty text is the absent item.
    fn value(text: &str) -> Option<String> {
        Some(text.to_owned()).filter(|text| !text.is_empty())
    }

    fn read(text: &str) -> Step {
        Step::Read {
            value: value(text),
            etag: text.to_owned(),
        }
    }

    fn written(expected: &str, new: &str) -> Step {
        Step::Written {
            expected: value(expected),
            value: new.to_owned(),
            etag: new.to_owned(),
        }
    }

    fn refused(expected: &str, found: &str) -> Step {
        Step::Refused {
            expected: value(expected),
            found_etag: found.to_owned(),
        }
    }

    fn unknown(expected: &str, new: &str) -> Step {
        Step::Unknown {
            expected: value(expected),
            value: new.to_owned(),
        }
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
        assert!(accepts([
            (1, 5, refused("", "a")),
            (2, 6, written("", "a")),
            (7, 8, read("a"))
        ]));
        assert!(!accepts([
            (1, 5, written("", "b")),
            (2, 6, written("", "a")),
            (7, 8, read("a"))
        ]));
    }

    #[test]
    fn a_read_may_miss_a_concurrent_write_but_not_an_acknowledged_one() {
        assert!(accepts([(1, 4, written("", "a")), (3, 5, read(""))]));
        assert!(!accepts([(1, 2, written("", "a")), (3, 5, read(""))]));
    }

    #[test]
    fn what_a_write_was_refused_for_is_there_for_every_later_read() {
        assert!(!accepts([
            (1, 9, written("", "a")),
            (2, 3, refused("", "a")),
            (4, 5, read(""))
        ]));
        assert!(!accepts([
            (1, 2, refused("", "never read")),
            (3, 4, read(""))
        ]));
        assert!(!accepts([
            (1, 2, written("", "a")),
            (3, 4, refused("a", "a"))
        ]));
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_late_or_never_but_not_against_its_condition()
    {
        assert!(accepts([
            (1, 2, unknown("", "a")),
            (3, 4, read("")),
            (5, 6, read("a"))
        ]));
        assert!(accepts([
            (1, 2, unknown("", "a")),
            (3, 4, written("", "b")),
            (5, 6, read("b"))
        ]));
        assert!(!accepts([
            (1, 2, unknown("", "a")),
            (3, 4, written("", "b")),
            (5, 6, read("a"))
        ]));
        assert!(!accepts([
            (1, 2, unknown("", "a")),
            (3, 4, read("a")),
            (5, 6, read(""))
        ]));
    }

    #[test]
    fn many_concurrent_reads_do_not_make_the_search_exponential() {
        let history = |last: &str| {
            std::array::from_fn::<_, 42, _>(|number| match number {
                0 => (1, 5, written("", "a")),
                41 => (6, 7, read(last)),
                _ => (2, 4, read(["", "a"][number % 2])),
            })
        };
        assert!(accepts(history("a")));
        assert!(!accepts(history("")));
    }

    #[test]
    fn a_value_that_nobody_may_have_written_is_found() {
        assert!(!accepts([
            (1, 2, written("", "a")),
            (3, 4, read("a and b"))
        ]));
    }
}
