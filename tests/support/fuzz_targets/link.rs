//! Feeds bytes to the parsers of the protocol between nodes.

use std::time::Duration;
use troupe_base::clock;
use troupe_base::ids::NodeId;
use troupe_transport::connection::LinkProtocol;
use troupe_transport::frame::{self, Frame, Head, Read};
use troupe_transport::{ConnectionSide, HelloCheck, Link, LinkTimeouts, RpcSecret};

/// Processes `bytes` as a peer's frames after the handshake, until one ends the link.
///
/// # Panics
/// If the decoder reports a frame that is longer than its input.
pub(crate) fn feed_peer_bytes(mut bytes: &[u8]) {
    let now = clock::monotonic_now();
    let mut connection = LinkProtocol::new(now, 1, LinkTimeouts::default(), Link::Request, false);
    // Pending requests for answers to refer to.
    (0..3).for_each(|recipient| {
        _ = connection
            .pending()
            .ask(now, now + Duration::from_secs(1), recipient);
    });
    while let Ok(read) = frame::read(bytes) {
        let taken_bytes = match read {
            Read::Incomplete => return,
            Read::Unknown { bytes, .. } => bytes,
            Read::Frame(frame) => {
                let taken_bytes = frame.bytes;
                if connection.receive(now, frame, 0).is_err() {
                    return;
                }
                taken_bytes
            }
        };
        bytes = &bytes[taken_bytes..];
    }
}

/// Whether a peer that sends `bytes` right after TLS is admitted.
pub(crate) fn admits_first_bytes(bytes: &[u8]) -> bool {
    let Ok(Read::Frame(Frame {
        head: Head::Hello(hello),
        ..
    })) = frame::read(bytes)
    else {
        return false;
    };
    let secret = RpcSecret::new([1; 32]).with_previous(Some([2; 32]));
    let hello_check = HelloCheck {
        own: NodeId([3; 32]),
        run: 1,
        secret: &secret,
        cluster: None,
        format: None,
        session: [4; 32],
    };
    hello_check
        .admit(NodeId([5; 32]), ConnectionSide::Dialer, &hello)
        .is_ok()
}
