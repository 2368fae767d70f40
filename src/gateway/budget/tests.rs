use super::RequestActivity::{Moving, Polling, Stalled, Writing};
use super::*;
use futures_util::FutureExt;

fn key(digit: u8) -> BudgetOwner {
    BudgetOwner {
        tenant: Tenant::of_key([digit; 12]),
        request: None,
    }
}

#[actix_rt::test]
async fn a_share_is_released_on_drop() {
    let budget = Budget::new(1000, 0);
    let mut share = budget.empty_share(key(1));
    share.grow_to(400).unwrap();
    share.grow_to(300).unwrap();
    assert_eq!(budget.taken(), 400);
    assert_eq!(share.grow_to(501), Err(BudgetExhausted));
    drop(share);
    assert_eq!(budget.taken(), 0);
}

#[actix_rt::test]
async fn waiters_are_served_in_order_and_do_not_block_other_tenants() {
    let budget = Budget::new(1000, 0);
    let first = budget.estimate(key(1), 500).await.unwrap();
    let mut large = Box::pin(budget.estimate(key(1), 400));
    let mut small = Box::pin(budget.estimate(key(1), 10));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(
        small.as_mut().now_or_never().is_none(),
        "it must not overtake"
    );
    let other = budget.estimate(key(2), 200).await.unwrap();
    drop(first);
    let large = large.await.unwrap();
    assert!(small.as_mut().now_or_never().is_none());
    drop(other);
    drop(small.await.unwrap());
    drop(large);
    assert_eq!(budget.taken(), 0);
}

#[actix_rt::test]
async fn a_cancelled_waiter_holds_nothing() {
    tokio::time::pause();
    let budget = Budget::new(1000, 0);
    let held = budget.estimate(key(1), 500).await.unwrap();
    assert_eq!(
        budget.estimate(key(1), 1).await.map(drop),
        Err(BudgetExhausted)
    );
    let dropped = Box::pin(budget.estimate(key(1), 500));
    assert!(dropped.now_or_never().is_none());
    drop(held);
    assert_eq!(budget.taken(), 0);
    assert!(
        budget.estimate(key(1), usize::MAX).await.is_ok(),
        "more than there ever is, is all that there can be"
    );
}

#[actix_rt::test]
async fn tenants_are_served_round_robin_regardless_of_their_waiters() {
    let budget = Budget::new(1000, 0);
    let mut open = Vec::new();
    for _ in 0..limits::ESTIMATES_MAX {
        open.push(budget.estimate(key(1), 1).await.unwrap());
    }
    let mut crowd: Vec<_> = (0..100)
        .map(|_| Box::pin(budget.estimate(key(1), 1)))
        .collect();
    for waiting in &mut crowd {
        assert!(waiting.as_mut().now_or_never().is_none());
    }
    let mut other = Box::pin(budget.estimate(key(2), 1));
    assert!(other.as_mut().now_or_never().is_none());
    // The first grant may go to the crowd, but the second goes to the other account.
    open.pop().unwrap().set_size(0);
    open.pop().unwrap().set_size(0);
    assert!(other.now_or_never().is_some_and(|share| share.is_ok()));
}

#[test]
fn less_memory_than_the_budgets_is_a_warning_and_a_gigabyte_is_none() {
    assert!(memory_warning(128 << 20).unwrap().contains("128 MiB"));
    assert_eq!(memory_warning(1_000_000_000), None);
}

#[test]
fn progress_protects_a_request_from_its_equals_and_a_write_from_all() {
    let ended = |held, urgency| {
        let holder = LargerHolder {
            tenant: super::UNAUTHENTICATED_CLIENTS,
            held,
            asker_held: 1,
        };
        [Stalled, Polling, Moving, Writing].map(|activity| yields(activity, holder, 1, urgency))
    };
    assert_eq!(ended(100, Urgency::Patient), [true, false, false, false]);
    assert_eq!(ended(4, Urgency::Overdue), [true, false, false, false]);
    assert_eq!(ended(4, Urgency::Immediate), [true, true, false, false]);
    assert_eq!(ended(100, Urgency::Overdue), [true, true, true, false]);
}
