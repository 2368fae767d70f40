//! Whatever is moved and whichever batch the server gets next, it has every record in some place.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use proptest::prelude::*;
use troupe_local_copy::{ItemKey, Options};

use crate::device::{Device, item, ready, reset, tag, tempdir};

const PLACES: [(&str, &str); 5] = [
    ("u/a", "1"),
    ("u/a", "2"),
    ("u/a", "3"),
    ("u/b", "1"),
    ("u/b", "2"),
];

/// Lets the partitions catch up, applies one batch to `server`, and echoes its writes. Returns false if there was none.
fn apply_batch(device: &mut Device, server: &mut BTreeMap<ItemKey, String>) -> bool {
    device.wait(0.5);
    device.answer_receipt_if_read();
    for key in ["u/", "u/a", "u/b"] {
        if device.watch(key).is_some() {
            device.deliver(key, &[ready()]);
        }
    }
    let Some((id, writes)) = device.batch() else {
        return false;
    };

    let writes = writes.as_array().expect("a batch is a list");
    let mut echoes = Vec::new();
    for write in &writes[..writes.len() - 1] {
        let text = |name: &str| write[name].as_str().map(str::to_owned);
        let key = ItemKey::new(
            text("pk").unwrap_or_default(),
            text("sk").unwrap_or_default(),
        );
        let value =
            text("v").and_then(|value| String::from_utf8(BASE64_STANDARD.decode(value).ok()?).ok());
        let mut echo = item(&key.partition_key, &key.sort_key, value.as_deref());
        echo.1["etag"] = format!("\"{id:?}\"").into();
        echoes.push(echo);
        match value {
            Some(value) => server.insert(key, value),
            None => server.remove(&key),
        };
    }
    device.accept_batch();
    device.wait(0.5);
    echoes.push(ready());
    device.deliver(writes[0]["pk"].as_str().expect("a key is text"), &echoes);
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn the_server_never_lacks_a_record_that_is_moved(actions in proptest::collection::vec((0..3_usize, 0..5_usize), 20)) {
        let directory = tempdir().unwrap();
        let mut device = Device::open(&directory.path().join("copy"), "u/", Options::default());
        device.deliver("u/", &[reset("new"), tag("u/a", Some("1")), tag("u/b", Some("1")), ready()]);
        device.list("u/a", &[("1", "tea")]);
        device.list("u/b", &[("1", "milk")]);

        let place = |at: usize| ItemKey::new(PLACES[at].0, PLACES[at].1);
        let mut places = [0, 3];
        let mut server = BTreeMap::from([(place(0), "tea".to_owned()), (place(3), "milk".to_owned())]);
        // A record that moves into the place that another record has just left overwrites that record on the server.
        let mut used = [BTreeSet::from([0]), BTreeSet::from([3])];

        for (record, to) in actions {
            if record == 2 {
                apply_batch(&mut device, &mut server);
            } else if !used[1 - record].contains(&to) {
                device.copy.move_item(&place(places[record]), &place(to)).unwrap();
                places[record] = to;
                used[record].insert(to);
            }
            prop_assert_eq!(server.values().collect::<BTreeSet<_>>().len(), 2, "{:?}", server);
        }

        for _ in 0..10 {
            apply_batch(&mut device, &mut server);
            prop_assert_eq!(server.values().collect::<BTreeSet<_>>().len(), 2, "{:?}", server);
        }
        prop_assert_eq!(server, BTreeMap::from([(place(places[0]), "tea".to_owned()), (place(places[1]), "milk".to_owned())]));
        prop_assert_eq!(device.copy.status().unsent, 0);
    }
}
