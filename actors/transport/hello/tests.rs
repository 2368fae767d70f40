use super::*;

const VERSION: u8 = SUPPORTED.oldest.0;
const OWN: NodeId = NodeId([1; 32]);
const PEER: NodeId = NodeId([2; 32]);
const SESSION: [u8; 32] = [3; 32];
const CLUSTER: ClusterId = ClusterId([4; 32]);

fn secret() -> RpcSecret {
    RpcSecret::new([9; 32])
}

fn hello() -> Hello {
    Hello {
        build: SUPPORTED,
        format: None,
        proof: secret().prove(ConnectionSide::Dialer, &SESSION),
        cluster: Some(CLUSTER),
        boot: 1,
        run: 5,
        uptime_us: 7,
        link: Link::Request,
        public_addr: None,
        port: 6,
        duplicate: None,
        previous_proof: None,
        ping_counts: Vec::new(),
    }
}

fn check(change: impl FnOnce(&mut Hello), expected: Result<u8, Goodbye>) {
    let mut hello = hello();
    change(&mut hello);
    let secret = secret();
    let hello_check = HelloCheck {
        own: OWN,
        run: 6,
        secret: &secret,
        cluster: Some(CLUSTER),
        format: None,
        session: SESSION,
    };
    assert_eq!(
        hello_check.admit(PEER, ConnectionSide::Dialer, &hello),
        expected,
        "{hello:?}"
    );
}

#[test]
fn a_node_that_knows_the_secret_is_admitted_to_its_own_cluster() {
    check(|_| (), Ok(VERSION));
    check(|hello| hello.cluster = None, Ok(VERSION));
    check(
        |hello| hello.cluster = Some(ClusterId([5; 32])),
        Err(Goodbye::ClusterIdMismatch),
    );
}

#[test]
fn a_proof_is_good_for_one_session_one_side_and_one_secret() {
    check(|hello| hello.proof[0] ^= 1, Err(Goodbye::RpcSecretMismatch));
    check(
        |hello| hello.proof = secret().prove(ConnectionSide::Listener, &SESSION),
        Err(Goodbye::RpcSecretMismatch),
    );
    check(
        |hello| hello.proof = secret().prove(ConnectionSide::Dialer, &[0; 32]),
        Err(Goodbye::RpcSecretMismatch),
    );
    let other = RpcSecret::new([8; 32]);
    check(
        |hello| hello.proof = other.prove(ConnectionSide::Dialer, &SESSION),
        Err(Goodbye::RpcSecretMismatch),
    );
}

#[test]
fn nodes_link_if_they_have_one_secret_in_common() {
    let old = secret();
    let new = RpcSecret::new([8; 32]);
    let stages = [old, new.clone().with_previous(Some([9; 32])), new];
    let admits = |own: &RpcSecret, peer: &RpcSecret| {
        let proof = peer.prove(ConnectionSide::Dialer, &SESSION);
        let previous_proof = peer.prove_previous(ConnectionSide::Dialer, &SESSION);
        own.is_proven(
            ConnectionSide::Dialer,
            &SESSION,
            &Hello {
                proof,
                previous_proof,
                ..hello()
            },
        )
    };
    let table = stages
        .each_ref()
        .map(|own| stages.each_ref().map(|peer| admits(own, peer)));
    assert_eq!(
        table,
        [[true, true, false], [true, true, true], [false, true, true]]
    );
}

#[test]
fn a_hello_beyond_the_limits_is_rejected() {
    check(
        |hello| hello.public_addr = Some("x".repeat(PEER_ADDR_BYTES_MAX + 1)),
        Err(Goodbye::Malformed),
    );
}

#[test]
fn a_node_does_not_link_with_itself() {
    let secret = secret();
    let hello_check = |run| HelloCheck {
        own: OWN,
        run,
        secret: &secret,
        cluster: None,
        format: None,
        session: SESSION,
    };
    assert_eq!(
        hello_check(5).admit(OWN, ConnectionSide::Dialer, &hello()),
        Err(Goodbye::Oneself)
    );
    assert_eq!(
        hello_check(6).admit(OWN, ConnectionSide::Dialer, &hello()),
        Ok(VERSION),
        "that is a copy of it"
    );
}

#[test]
fn a_newer_build_is_admitted_until_its_cluster_uses_a_newer_version() {
    let build = SUPPORTED.next();
    check(
        |hello| (hello.build, hello.format) = (build, Some(build.oldest)),
        Ok(build.oldest.0),
    );
    let format = Some(build.newest);
    let mismatch = agree(format, SUPPORTED, build).unwrap_err();
    check(
        |hello| (hello.build, hello.format) = (build, format),
        Err(Goodbye::FormatVersionMismatch(mismatch)),
    );
}

const OLD: FormatRange = FormatRange {
    oldest: FormatVersion(1),
    newest: FormatVersion(2),
};
const NEW: FormatRange = OLD.next();

#[test]
fn nodes_speak_the_version_of_their_cluster_although_they_know_a_newer_one() {
    for (own, peer) in [(OLD, NEW), (NEW, OLD), (NEW, NEW)] {
        assert_eq!(agree(Some(OLD.newest), own, peer), Ok(OLD.newest));
        assert_eq!(agree(None, own, peer), Ok(OLD.newest));
    }
}

#[test]
fn both_sides_say_which_node_is_too_old_or_too_new() {
    for (cluster, at_old, at_new) in [
        (
            NEW.newest,
            "1 to 2, the peer 2 to 3, and the cluster uses 3, so this node is too old",
            "the peer is too old",
        ),
        (
            OLD.oldest,
            "the cluster uses 1, so the peer is too new",
            "this node is too new",
        ),
    ] {
        let mismatch = agree(Some(cluster), OLD, NEW).unwrap_err();
        assert!(mismatch.to_string().contains(at_old), "{mismatch}");
        assert!(
            mismatch.reversed().to_string().contains(at_new),
            "{}",
            mismatch.reversed()
        );
    }
    assert!(agree(None, OLD, NEW.next()).is_err());
}
