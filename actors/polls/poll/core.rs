//! The state machine of a poll: subscribe, then read, then wait. A commit after the subscription
//! wakes the poll, and a commit before it is visible to the first read, so no commit is missed.
//!
//! A poll subscribes at a read quorum, because every acknowledged write is committed at one or more
//! of those replicas. If a subscription is lost, the poll subscribes and reads again. If a read is
//! served by replicas other than the subscribed replicas, the poll adds subscriptions: see
//! [`troupe_quorum::subscription::core`].

/// An input to the poll state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The subscription is established, so every later commit will be signalled.
    Subscribed,
    /// The last [`Effect::Read`] is done.
    ReadDone {
        /// Whether the read found a change that the client has not seen.
        has_changes: bool,
    },
    /// A commit was signalled.
    Signalled,
    /// A subscription ended, so commits may have been missed.
    Lost,
    /// The poll's timeout has elapsed, or the node is shutting down.
    TimeIsUp,
}

/// An action that the poll state machine asks its caller to perform.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Subscribe at a read quorum, then report [`Event::Subscribed`]. Comes before the first read,
    /// and after each lost subscription.
    Subscribe,
    /// Read from a new snapshot, then report [`Event::ReadDone`].
    Read,
    /// Report the next [`Event::Signalled`] or [`Event::TimeIsUp`].
    Wait,
    /// Respond with the result of the last read. This ends the poll.
    AnswerChanges,
    /// Respond that nothing has changed. This ends the poll.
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
    /// A read is in progress, and a commit was signalled that the read may miss.
    ReadingSignalled,
    /// A read is in progress, and a subscription was lost during it.
    ReadingUnsubscribed,
    Waiting,
}

impl PollCore {
    /// Creates a poll, and returns it with its first effect, which is to subscribe.
    pub fn start() -> (PollCore, Effect) {
        let poll = PollCore {
            state: PollState::Subscribing,
            is_out_of_time: false,
        };
        (poll, Effect::Subscribe)
    }

    /// Handles one event and returns the next effect. Returns `None` if the effect in progress must
    /// finish first.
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

            // Read once more on timeout too, because a commit may be visible shortly before its
            // signal arrives.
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
        // The timeout is reported only once, so a poll that waited after it could wait forever.
        debug_assert!(
            self.state != PollState::Waiting || !self.is_out_of_time,
            "a poll does not wait after its time is up"
        );
    }
}
