//! Tests `TroupeStore` against the cluster that the environment variables name, with the store
//! tests of tower-sessions and with additional tests.

/// `.ci/run` copies this file from the crate tower-sessions.
#[macro_use]
mod upstream;

use k2v_client::{Bucket, TroupeStore};
use time::OffsetDateTime;
use tower_sessions::session::{Id, Record};
use tower_sessions::{SessionManagerLayer, SessionStore};
// The name by which its macro knows the file.
use upstream as common;

route_tests!(app);

async fn app(max_age: Option<Duration>, domain: Option<String>) -> axum::Router {
    upstream::build_app(SessionManagerLayer::new(store()), max_age, domain)
}

fn store() -> TroupeStore {
    TroupeStore::new(Bucket::from_env().unwrap())
}

async fn created(id: Id, user: &str) -> Record {
    let expiry_date = OffsetDateTime::now_utc() + Duration::HOUR;
    let mut record = Record { id, data: [("user".into(), user.into())].into(), expiry_date };
    store().create(&mut record).await.unwrap();
    record
}

#[tokio::test]
async fn sessions_with_colliding_ids_stay_apart() {
    let id = Id::default();
    let (ann, bob) = tokio::join!(created(id, "ann"), created(id, "bob"));
    for record in [ann, bob] {
        assert_eq!(store().load(&record.id).await.unwrap(), Some(record));
    }
}

#[tokio::test]
async fn a_slow_request_does_not_undo_a_logout() {
    let record = created(Id::default(), "ann").await;
    store().delete(&record.id).await.unwrap();
    store().save(&record).await.unwrap();
    assert_eq!(store().load(&record.id).await.unwrap(), None);
}

#[tokio::test]
async fn concurrent_requests_leave_one_whole_session() {
    let store = store();
    let record = created(Id::default(), "ann").await;
    let [one, two] = [1, 2].map(|page| Record { data: [("page".into(), page.into())].into(), ..record });
    tokio::try_join!(store.save(&one), store.save(&two)).unwrap();
    assert!([Some(one), Some(two)].contains(&store.load(&record.id).await.unwrap()));
}

#[tokio::test]
async fn an_expiry_in_the_past_ends_the_session() {
    for expiry_date in [OffsetDateTime::now_utc() - Duration::MINUTE, OffsetDateTime::UNIX_EPOCH] {
        let record = Record { expiry_date, ..created(Id::default(), "ann").await };
        store().save(&record).await.unwrap();
        assert_eq!(store().load(&record.id).await.unwrap(), None);
    }
}
