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
    /// It is subscribing or reading, not waiting.
    is_busy: bool,
    /// A commit was signalled during the read, which may have missed it.
    is_signalled: bool,
    is_out_of_time: bool,
    /// A subscription was lost during the read.
    is_lost: bool,
}

impl PollCore {
    /// A new poll and its first effect.
    pub fn start() -> (PollCore, Effect) {
        let poll = PollCore {
            is_busy: true,
            is_signalled: false,
            is_out_of_time: false,
            is_lost: false,
        };
        (poll, Effect::Subscribe)
    }

    /// Handles one event. Returns `None` if the running effect has to finish first.
    pub fn step(&mut self, event: Event) -> Option<Effect> {
        match event {
            Event::Subscribed => {
                self.is_lost = false;
                Some(self.read())
            }
            Event::ReadDone { has_changes: true } => Some(Effect::AnswerChanges),
            Event::ReadDone { has_changes: false } if self.is_out_of_time => {
                Some(Effect::AnswerNotModified)
            }
            Event::ReadDone { has_changes: false } if self.is_lost => Some(Effect::Subscribe),
            Event::ReadDone { has_changes: false } if self.is_signalled => Some(self.read()),
            Event::ReadDone { has_changes: false } => Some(self.wait()),
            Event::Signalled => {
                self.is_signalled = true;
                self.read_if_waiting()
            }
            Event::Lost if self.is_busy => {
                self.is_lost = true;
                None
            }
            Event::Lost => {
                self.is_busy = true;
                Some(Effect::Subscribe)
            }
            // One last read: a commit may be slightly ahead of its signal.
            Event::TimeIsUp => {
                self.is_out_of_time = true;
                self.read_if_waiting()
            }
        }
    }

    fn read_if_waiting(&mut self) -> Option<Effect> {
        (!self.is_busy).then(|| self.read())
    }

    fn wait(&mut self) -> Effect {
        debug_assert!(!self.is_lost, "nothing would wake the poll");
        self.is_busy = false;
        Effect::Wait
    }

    fn read(&mut self) -> Effect {
        self.is_busy = true;
        self.is_signalled = false;
        Effect::Read
    }
}
