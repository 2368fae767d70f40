//! Calls the entry points of the fuzz targets with random bytes and with nearly valid input.

use super::*;
use proptest::prelude::*;

/// Valid or nearly valid inputs, whose mutations reach deeper than random bytes. They also seed the
/// fuzz targets.
macro_rules! seed {
    ($path:literal) => {
        include_bytes!(concat!("../../../fuzz/seeds/", $path))
    };
}

/// Cuts, flips, repeats: a few small changes of one input.
fn mutated(seed: &'static [u8]) -> impl Strategy<Value = Vec<u8>> {
    let change = (any::<prop::sample::Index>(), any::<u8>(), 0..5_u8);
    prop::collection::vec(change, 0..4).prop_map(move |changes| {
        changes
            .into_iter()
            .fold(seed.to_vec(), |mut bytes, (at, byte, how)| {
                let at = at.index(bytes.len() + 1);
                match how {
                    0 => bytes.truncate(at),
                    1 => bytes.insert(at, byte),
                    2 if at < bytes.len() => bytes[at] = byte,
                    3 if at < bytes.len() => drop(bytes.remove(at)),
                    _ => bytes.extend_from_within(at..),
                }
                bytes
            })
    })
}

fn anything() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..200)
}

/// Any bytes, or one of these with some changes.
fn near(seeds: &'static [&'static [u8]]) -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        anything(),
        prop::sample::select(seeds).prop_flat_map(mutated)
    ]
}

proptest! {
    #[test]
    fn no_signature_is_accepted_without_the_secret(input in near(&[seed!("signature/header"), seed!("signature/presigned"), seed!("signature/session")])) {
        signature(&input);
    }

    #[test]
    fn an_item_is_read_or_refused(input in near(&[seed!("item/siblings")])) {
        item(&input);
    }

    #[test]
    fn bytes_of_a_peer_are_frames_or_end_the_link(input in near(&[seed!("frames/each"), seed!("frames/hello")])) {
        frames(&input);
    }

    #[test]
    fn a_message_of_a_peer_is_read_or_refused(
        input in near(&[
            seed!("peer_message/merge"),
            seed!("peer_message/repair"),
            seed!("peer_message/rows"),
            seed!("peer_message/wanted"),
        ]),
    ) {
        peer_message(&input);
    }

    #[test]
    fn no_token_is_accepted_without_the_key(
        input in prop_oneof![near(&[seed!("sealed/token")]), "[A-Za-z0-9_-]{0,120}".prop_map(String::into_bytes)],
    ) {
        sealed(&input);
    }

    #[test]
    fn a_session_token_is_read_or_refused(input in near(&[seed!("session_token/policy")])) {
        session_token(&input);
    }

    #[test]
    fn a_body_is_read_or_refused(
        input in near(&[seed!("body/insert"), seed!("body/read"), seed!("body/single"), seed!("body/poll"), seed!("body/conditional"), seed!("body/transact"), seed!("body/pipeline"), seed!("body/watch")]),
    ) {
        body(&input);
    }

    #[test]
    fn a_request_line_is_read_or_refused(input in near(&[seed!("request_line/listing")])) {
        request_line(&input);
    }

    #[test]
    fn an_http2_client_leaks_no_slot(input in near(&[seed!("http2/calls"), seed!("http2/stalls")])) {
        http2(&input);
    }

    #[test]
    fn a_configuration_is_read_or_refused(input in near(&[seed!("config/garage")])) {
        config(&input);
    }

    #[test]
    fn rows_are_read_or_refused(input in anything()) {
        control_rows(&input);
    }
}

/// Random changes of a short seed do not reach these lengths.
#[test]
fn the_longest_keys_and_lists_get_no_answer_beyond_their_reservation() {
    let list =
        |element: &dyn Fn(usize) -> String| (0..40).map(element).collect::<Vec<_>>().join(",");

    for letter in ["k", r"\b", r"\u0001"] {
        let key = letter.repeat(1000);
        let operations = list(&|at| format!(r#"{{"sk":"{at}","if":"exists"}}"#));
        let items =
            list(&|at| format!(r#"{{"pk":"{key}","sk":"{key}{at}","v":"","if":"exists"}}"#));
        let queries =
            list(&|_| format!(r#"{{"partitionKey":"{key}","prefix":"{key}","start":"{key}"}}"#));
        let unknown = key.repeat(20);

        for input in [
            format!(r#"{{"ops":[{operations}]}}"#),
            format!(r#"{{"entries":[{{"pk":"{key}","transact":{{"ops":[{operations}]}}}}]}}"#),
            format!("[{items}]"),
            format!("[{queries}]"),
            format!(r#"{{"{unknown}":1}}"#),
            format!(r#"[{{"{unknown}":1}}]"#),
        ] {
            body(input.as_bytes());
        }
        request_line(format!("/app\n{unknown}=1\n{unknown}").as_bytes());
    }
}

#[test]
fn the_seeds_are_valid_inputs() {
    assert!(Item::decode(seed!("item/siblings")).is_some_and(|item| item.sibling_count() == 3));
    assert_eq!(
        seed!("frames/each")[..4],
        [0, 0, 0, 11],
        "frames begin with their length"
    );
    assert!(MergeRequest::decode(&seed!("peer_message/merge").to_vec().into()).is_ok());
    assert!(anti_entropy::AntiEntropyRequest::decode(seed!("peer_message/repair")).is_ok());
    assert!(
        Envelope::decode(seed!("peer_message/rows"))
            .and(Envelope::decode(seed!("peer_message/wanted")))
            .is_some()
    );
    let answers = http2::serve_frames(seed!("http2/calls"));
    assert!(
        ["echo", "refused"]
            .iter()
            .all(|body| String::from_utf8_lossy(&answers).contains(body))
    );
    let text = std::str::from_utf8(seed!("config/garage")).unwrap();
    assert!(Config::parse(Path::new("troupe.toml"), text, &BTreeMap::new()).is_ok());
}
