//! A poll subscribes, then reads, then waits. A commit after the subscription wakes the poll, and a
//! commit before it is in the first read, so none is missed.
//!
//! A poll subscribes at a read quorum, because every acknowledged write is committed at one of
//! those replicas. If a subscription is lost, the poll subscribes and reads again. If a read
//! reaches other replicas than the subscribed ones, the poll adds subscriptions: see
//! [`troupe_quorum::subscription::core`].

/// What the shell reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// Every commit from now on is signalled.
    Subscribed,
    /// The last [`Effect::Read`] is done.
    ReadDone {
        /// Whether there is something that the client has not seen.
        has_changes: bool,
    },
    /// A commit was signalled.
    Signalled,
    /// A subscription ended, so commits may have been missed.
    Lost,
    /// The client has waited long enough, or the node stops.
    TimeIsUp,
}

/// What the shell must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Subscribe at a read quorum, then report [`Event::Subscribed`]. Comes before the first read,
    /// and after each lost subscription.
    Subscribe,
    /// Read from a new snapshot, then report [`Event::ReadDone`].
    Read,
    /// Report the next [`Event::Signalled`] or [`Event::TimeIsUp`].
    Wait,
    /// Answer with the result of the last read. The poll is over.
    AnswerChanges,
    /// Answer that nothing changed. The poll is over.
    AnswerNotModified,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PollCore {
    state: PollState,
    is_out_of_time: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PollState {
    Subscribing,
    Reading,
    /// A commit was signalled during the read, which may have missed it.
    ReadingSignalled,
    /// A subscription was lost during the read.
    ReadingUnsubscribed,
    Waiting,
}

impl PollCore {
    /// A new poll and its first effect.
    pub fn start() -> (PollCore, Effect) {
        let poll = PollCore {
            state: PollState::Subscribing,
            is_out_of_time: false,
        };
        (poll, Effect::Subscribe)
    }

    /// Handles one event. Returns `None` if the running effect has to finish first.
    pub fn step(&mut self, event: Event) -> Option<Effect> {
        use PollState::{Reading, ReadingSignalled, ReadingUnsubscribed, Subscribing, Waiting};

        self.is_out_of_time |= event == Event::TimeIsUp;
        let (state, effect) = match (event, self.state) {
            (Event::Subscribed, _) => (Reading, Some(Effect::Read)),

            (Event::ReadDone { has_changes: true }, _) => return Some(Effect::AnswerChanges),
            (Event::ReadDone { .. }, _) if self.is_out_of_time => {
                return Some(Effect::AnswerNotModified);
            }
            (Event::ReadDone { .. }, ReadingUnsubscribed) => (Subscribing, Some(Effect::Subscribe)),
            (Event::ReadDone { .. }, ReadingSignalled) => (Reading, Some(Effect::Read)),
            (Event::ReadDone { .. }, _) => (Waiting, Some(Effect::Wait)),

            // A poll ends with one last read: a commit may be slightly ahead of its signal.
            (Event::Signalled | Event::TimeIsUp, Waiting) => (Reading, Some(Effect::Read)),
            (Event::Signalled, Reading) => (ReadingSignalled, None),
            (Event::Lost, Waiting) => (Subscribing, Some(Effect::Subscribe)),
            (Event::Lost, Reading | ReadingSignalled) => (ReadingUnsubscribed, None),
            (Event::Signalled | Event::Lost | Event::TimeIsUp, _) => return None,
        };
        debug_assert!(
            effect != Some(Effect::Wait) || self.state == Reading,
            "a poll waits only after a subscribed read that no commit has overtaken"
        );

        self.state = state;
        self.assert_invariants();
        effect
    }

    fn assert_invariants(&self) {
        // The end of its time is reported once, so the poll could wait for ever.
        debug_assert!(
            self.state != PollState::Waiting || !self.is_out_of_time,
            "a poll does not wait after its time is up"
        );
    }
}
