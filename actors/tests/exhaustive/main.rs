//! Two to four replicas of one item, and every interleaving of their steps within some bounds.
//!
//! The search visits all states that the production cores can reach: every order of commits, deliveries and rounds,
//! with messages that are lost, late or duplicated, and with replicas that crash, lose their disk or restore an older
//! image. In each state it reads every read quorum of voting replicas: any two of three or four, and each one of two.
//! The simulator covers what lies beyond the bounds.

#[path = "../effort/mod.rs"]
mod effort;

mod cluster;
mod decree;
mod happening;
mod promises;
mod search;

use effort::tried;
use happening::{Bounds, Happening};
use search::search;
use troupe_actors::mutation::Mutation;

/// The start and bounds of a search, and the mutations that it must catch.
struct Story {
    name: &'static str,
    copies: usize,
    /// The steps before the search begins.
    before: &'static [Happening],
    bounds: Bounds,
    /// The one that is caught soonest comes first. A short test run tries only that one.
    mistakes: &'static [Mutation],
}

impl Story {
    fn mistakes(&self) -> &[Mutation] {
        &self.mistakes[..tried(self.mistakes.len(), 1)]
    }
}

const NONE: Bounds = Bounds {
    writes: 0,
    deletions: 0,
    rounds: 0,
    crashes: 0,
    wipes: 0,
    images: 0,
    reads: 0,
    is_ordered: false,
    steps: 0,
};

/// The first node has written. The second node has stored the write and finished a round with the first, so its stored
/// clock covers the write. The third node has received nothing.
const COMPARED: &[Happening] = &[
    Happening::Write { at: 0, read_at: None, deletes: false },
    Happening::Commit { at: 0 },
    Happening::Arrive { message: 0 },
    Happening::Commit { at: 1 },
    Happening::RoundBegins { a: 0, b: 1 },
    Happening::RoundArrives { half: 1 },
];

const STORIES: &[Story] = &[
    Story {
        name: "two writes, one of them perhaps a deletion, and late messages",
        copies: 3,
        before: &[],
        bounds: Bounds { writes: 2, deletions: 1, steps: 30, ..NONE },
        mistakes: &[
            Mutation::MergeReplaces,
            Mutation::MergeAcknowledgedBeforeTheCommit,
            Mutation::MergeSentAsDelta,
            Mutation::OverlayIgnored,
        ],
    },
    Story {
        name: "a write, a round, and a read that spans both",
        copies: 3,
        before: &[],
        bounds: Bounds { writes: 1, rounds: 1, reads: 1, steps: 12, ..NONE },
        mistakes: &[Mutation::ClockOfWhatWasMinted],
    },
    Story {
        name: "a write and a disk that is lost",
        copies: 3,
        before: &[],
        bounds: Bounds { writes: 1, rounds: 2, wipes: 1, steps: 9, ..NONE },
        mistakes: &[Mutation::RecoveringReplicaVotes, Mutation::AckOfAnEarlierIncarnationCounted],
    },
    Story {
        name: "two writes and an older image",
        copies: 3,
        before: &[],
        bounds: Bounds { writes: 2, images: 1, steps: 9, ..NONE },
        mistakes: &[Mutation::RecoveringReplicaVotes, Mutation::ActorIdReusedAfterDataLoss],
    },
    Story {
        name: "a second write after a round, and a crash",
        copies: 3,
        before: COMPARED,
        bounds: Bounds { writes: 2, crashes: 1, rounds: 1, is_ordered: true, steps: 8, ..NONE },
        mistakes: &[
            Mutation::StateSentStripped,
            Mutation::StrippedByAClockNotStored,
            Mutation::OwnClockLeftOutOfMerges,
        ],
    },
    Story {
        name: "two replicas, of which each is read alone: two writes, a round, and a disk that is lost",
        copies: 2,
        before: &[],
        bounds: Bounds { writes: 2, deletions: 1, rounds: 2, wipes: 1, steps: 11, ..NONE },
        mistakes: &[Mutation::RecoveringReplicaVotes, Mutation::MergeAcknowledgedBeforeTheCommit],
    },
    Story {
        name: "two replicas, two writes and an older image",
        copies: 2,
        before: &[],
        bounds: Bounds { writes: 2, rounds: 1, images: 1, steps: 11, ..NONE },
        mistakes: &[Mutation::RecoveringReplicaVotes],
    },
    Story {
        name: "four replicas, of which any two are read: a write and a disk that is lost",
        copies: 4,
        before: &[],
        bounds: Bounds { writes: 1, rounds: 2, wipes: 1, steps: 9, ..NONE },
        mistakes: &[Mutation::RecoveringReplicaVotes, Mutation::MergeAcknowledgedBeforeTheCommit],
    },
];

#[test]
fn every_interleaving_keeps_every_promise() {
    for story in STORIES {
        let found = search(story.copies, story.before, story.bounds.scaled(), None);
        println!("{}: {} states", story.name, found.states);
        assert!(found.broken.is_none(), "{}: {}", story.name, found.broken.unwrap_or_default());
    }
}

#[test]
fn every_mistake_is_found() {
    let missed: Vec<String> = STORIES
        .iter()
        .flat_map(|story| story.mistakes().iter().map(move |mistake| (story, *mistake)))
        .filter_map(|(story, mistake)| {
            let found = search(story.copies, story.before, story.bounds, Some(mistake));
            println!("{}: {mistake:?}: {} states", story.name, found.states);
            found.broken.is_none().then(|| format!("{}: {mistake:?}", story.name))
        })
        .collect();
    assert!(missed.is_empty(), "these break nothing: {missed:#?}");
}
