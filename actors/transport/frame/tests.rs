use super::*;
use crate::{Link, PingCount};
use proptest::prelude::*;
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::limits::PIECE_BYTES_MAX;
use troupe_base::request_context::CorrelationId;
use troupe_base::tenant::Tenant;

fn hello() -> Box<Hello> {
    Box::new(Hello {
        build: FormatRange {
            oldest: FormatVersion(1),
            newest: FormatVersion(1),
        },
        format: Some(FormatVersion(1)),
        proof: [7; 32],
        cluster: None,
        boot: 5,
        run: 9,
        uptime_us: 7,
        link: Link::Bulk,
        public_addr: Some("a:1".to_owned()),
        port: 6,
        duplicate: None,
        previous_proof: None,
        ping_counts: vec![PingCount { run: 3, pings: 4 }],
    })
}

fn check(head: Head, body: &[u8], expected: &str) {
    let mut bytes = Vec::new();
    write(&mut bytes, 1, &head, body);
    assert_eq!(hex::encode(&bytes), expected);
    let length = bytes.len();
    let frame = Frame {
        version: 1,
        head,
        body,
        bytes: length,
    };
    assert_eq!(read(&bytes), Ok(Read::Frame(frame)));
    assert_eq!(read(&bytes[..length - 1]), Ok(Read::Incomplete));
}

#[test]
fn the_bytes_of_every_kind_of_frame_stay_as_they_are() {
    let proof = "07".repeat(32);
    check(
        Head::Hello(hello()),
        b"",
        &format!("0000003601000101{proof}00050907010103613a310000010101030406"),
    );
    check(
        Head::Goodbye(Goodbye::ClusterIdMismatch),
        b"",
        "00000003010101",
    );
    let mismatch = crate::hello::agree(Some(FormatVersion(2)), hello().build, hello().build.next())
        .unwrap_err();
    check(
        Head::Goodbye(Goodbye::FormatVersionMismatch(mismatch)),
        b"",
        "00000009010102010201010102",
    );
    let request = |origin| Head::Request {
        id: 300,
        deadline_ms: 5,
        subsystem: 3,
        origin,
    };
    check(
        request(RequestOrigin::default()),
        b"hi",
        "0000000b0102ac0205030000006869",
    );
    let origin = RequestOrigin {
        tenant: Some(Tenant::of_key([7; 12])),
        ids: CorrelationId([7; 8]).into(),
    };
    check(
        request(origin),
        b"",
        &format!(
            "0000001e0102ac02050301{}0001{}00",
            &proof[..24],
            &proof[..16]
        ),
    );
    check(Head::Answer { id: 1 }, b"hi", "000000050103016869");
    check(
        Head::Refused {
            id: 1,
            refusal: Refusal::Busy,
        },
        b"",
        "0000000401040100",
    );
    check(Head::Tell { subsystem: 2 }, b"hi", "000000050105026869");
    let condition = NodeCondition::default();
    let ping = Head::Ping {
        sent_us: 9,
        cluster: None,
        condition,
    };
    check(ping, b"", "00000009010609000000000000");
    check(
        Head::Pong {
            sent_us: 9,
            pings: 2,
        },
        b"",
        "0000000401070902",
    );
    check(Head::Piece { is_last: true }, b"hi", "000000050108016869");
    check(Head::NotUnderstood { kind: 200 }, b"", "000000030109c8");
    check(Head::Expired { id: 1 }, b"", "00000003010a01");
}

#[test]
fn a_whole_piece_fits_into_a_frame_with_the_longest_head() {
    let ids = (0..10_000_u64)
        .map(|number| CorrelationId(number.to_be_bytes()))
        .collect();
    let origin = RequestOrigin {
        tenant: Some(Tenant::of_key([7; 12]).user("app", "u/")),
        ids,
    };
    let head = Head::Request {
        id: u64::MAX,
        deadline_ms: u32::MAX,
        subsystem: 3,
        origin,
    };
    let piece = [head_bytes(&head), vec![0; PIECE_BYTES_MAX]].concat();
    let mut bytes = Vec::new();
    write(&mut bytes, 1, &Head::Piece { is_last: false }, &piece);
    assert!(matches!(read(&bytes), Ok(Read::Frame(_))));
}

#[test]
fn kinds_are_counted() {
    let last = head_bytes(&Head::AddrSeen {
        node: NodeId([0; 32]),
        addr: ([192, 0, 2, 1], 1).into(),
    });
    assert_eq!(last[0] + 1, KINDS);
    assert_eq!(
        read(&[0, 0, 0, 3, 1, KINDS, 9]),
        Ok(Read::Unknown {
            kind: KINDS,
            bytes: 7
        })
    );
}

#[test]
fn a_longer_hello_is_read_and_other_frames_may_not_be_longer() {
    let mut bytes = Vec::new();
    write(
        &mut bytes,
        1,
        &Head::Hello(hello()),
        b"what a later version adds",
    );
    assert!(matches!(
        read(&bytes),
        Ok(Read::Frame(Frame {
            head: Head::Hello(_),
            ..
        }))
    ));
    bytes.clear();
    write(
        &mut bytes,
        1,
        &Head::Pong {
            sent_us: 9,
            pings: 2,
        },
        b"x",
    );
    assert_eq!(read(&bytes), Err(FrameError::Malformed));
}

#[test]
fn frames_that_are_too_long_are_refused_by_their_announcement() {
    let announced = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
    assert_eq!(
        read(&announced),
        Err(FrameError::TooLong(FRAME_BYTES_MAX + 1))
    );
    assert_eq!(read(&[0xff; 4]), Err(FrameError::TooLong(0xffff_ffff)));
    assert_eq!(read(&[0; 4]), Err(FrameError::Malformed));
}

proptest! {
    #[test]
    fn a_frame_is_read_as_it_was_written(id: u64, deadline_ms: u32, subsystem: u8, body: Vec<u8>) {
        for head in [
            Head::Request { id, deadline_ms, subsystem, origin: RequestOrigin::default() },
            Head::Answer { id },
            Head::Tell { subsystem },
            Head::Piece { is_last: subsystem % 2 == 0 },
        ] {
            let mut bytes = Vec::new();
            write(&mut bytes, 1, &head, &body);
            let frame = Frame { version: 1, head, body: &body, bytes: bytes.len() };
            prop_assert_eq!(read(&bytes), Ok(Read::Frame(frame)));
        }
    }

    #[test]
    fn bytes_that_are_no_frame_do_no_harm(bytes: Vec<u8>) {
        let _ = read(&bytes);
        let mut framed = u32::try_from(bytes.len()).unwrap().to_be_bytes().to_vec();
        framed.extend(&bytes);
        if let Ok(Read::Frame(frame)) = read(&framed) {
            prop_assert_eq!(frame.bytes, framed.len());
        }
    }
}
