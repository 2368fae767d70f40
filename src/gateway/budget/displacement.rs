//! Chooses the requests that end so that a smaller holder finds room.

use troupe_base::account::LargerHolder;

/// What a request is doing, which decides whether it may be ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestActivity {
    /// Its client lags behind.
    Stalled,
    /// It is a poll or a watch.
    Polling,
    /// It reads, or its body is in transit.
    Moving,
    /// It is a write whose client does not know the outcome yet.
    Writing,
}

/// How badly room is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The request has just begun to wait.
    Patient,
    /// The request has waited for a while.
    Overdue,
    /// The request is refused otherwise.
    Immediate,
}

/// Whether a request of `holder` ends for one that asks for `amount`. A request that makes progress yields only to an
/// account of less than half the size, or equals would end each other's requests and none would finish.
pub(super) fn yields(activity: RequestActivity, holder: LargerHolder, amount: u64, urgency: Urgency) -> bool {
    match activity {
        RequestActivity::Stalled => true,
        RequestActivity::Polling if urgency == Urgency::Immediate => true,
        RequestActivity::Polling | RequestActivity::Moving => {
            urgency != Urgency::Patient && holder.held / 2 > holder.asker_held.saturating_add(amount)
        }
        RequestActivity::Writing => false,
    }
}

#[cfg(test)]
mod tests {
    use super::RequestActivity::{Moving, Polling, Stalled, Writing};
    use super::*;

    #[test]
    fn progress_protects_a_request_from_its_equals_and_a_write_from_all() {
        let ended = |held, urgency| {
            let holder = LargerHolder { account: crate::budget::STRANGERS, held, asker_held: 1 };
            [Stalled, Polling, Moving, Writing].map(|activity| yields(activity, holder, 1, urgency))
        };
        assert_eq!(ended(100, Urgency::Patient), [true, false, false, false]);
        assert_eq!(ended(4, Urgency::Overdue), [true, false, false, false]);
        assert_eq!(ended(4, Urgency::Immediate), [true, true, false, false]);
        assert_eq!(ended(100, Urgency::Overdue), [true, true, true, false]);
    }
}
