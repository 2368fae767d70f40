//! Runs in which stores record deleted runs, and replicas omit tombstones from the pages of ranges.

use crate::cluster::invariants::pages::JOINED;
use crate::invariants::pages;
use crate::shape::Shape;
use crate::simulation::{CLUSTER, NODE};
use crate::{MUTATION_SEEDS_MAX, catch, check};
use troupe_base::mutation::Mutation;
use troupe_test_kit::effort::tried;

fn shape() -> Shape {
    Shape {
        has_deleted_runs: true,
        ..Shape::whole()
    }
}

#[test]
fn listings_that_skip_tombstones_keep_every_promise() {
    (0..tried(300, 4)).for_each(|seed| _ = check(NODE, seed, &shape()));
}

#[test]
fn listings_that_omit_tombstones_keep_every_promise_of_a_cluster() {
    (0..tried(60, 1)).for_each(|seed| _ = check(CLUSTER, seed, &shape()));
}

#[test]
fn a_value_that_is_left_in_a_run_is_caught() {
    let caught = (
        Mutation::ValueLeftInDeletedRun,
        &[pages::WHOLE, pages::LIMIT][..],
    );
    assert_eq!(catch(NODE, caught, 0, MUTATION_SEEDS_MAX, &shape()), None);
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn an_omitted_tombstone_that_is_taken_for_no_row_is_caught() {
    let caught = (Mutation::OmittedTombstoneTakenForNoRow, &[JOINED][..]);
    assert_eq!(
        catch(CLUSTER, caught, 5, MUTATION_SEEDS_MAX, &shape()),
        None
    );
}
