use super::*;
use k2v_client::RemoteError;
use std::time::Duration;

fn remote() -> Box<RemoteError> {
    let mut remote = RemoteError::default();
    remote.status = http::StatusCode::BAD_REQUEST;
    remote.code = "C".into();
    remote.message = "m".into();
    Box::new(remote)
}

fn check(error: Error, exit: u8) {
    let failure = Failure::from(error);
    assert_eq!(failure.exit() as u8, exit, "{failure:?}");
}

#[test]
fn every_kind_of_error_has_the_code_that_scripts_rely_on() {
    check(Error::NoSuchKey(remote()), 3);
    check(Error::NoSuchBucket(remote()), 3);
    check(Error::TooManyConcurrentValues(remote()), 4);
    check(Error::Contended { rounds: 1 }, 4);
    check(Error::AccessDenied(remote()), 5);
    check(Error::ClockSkew(remote()), 5);
    check(Error::WrongRegion(remote()), 5);
    check(Error::Unavailable(remote()), 6);
    check(Error::SlowDown(remote()), 6);
    check(Error::InsufficientStorage(remote()), 6);
    check(
        Error::Connect {
            endpoint: "e".into(),
            source: "refused".into(),
        },
        6,
    );
    check(Error::Disconnected("reset".into(), None), 6);
    check(
        Error::Timeout {
            after: Duration::ZERO,
        },
        7,
    );
    check(
        Error::OutcomeUnknown(Box::new(Error::Timeout {
            after: Duration::ZERO,
        })),
        7,
    );
    check(Error::OutcomeUnknown(Box::new(Error::Server(remote()))), 6);
    check(Error::PreconditionFailed(remote()), 8);
    check(
        Error::InvalidArgument(k2v_client::InvalidArgument::EmptySortKey),
        2,
    );
    check(Error::Server(remote()), 1);
    check(Error::TooLarge(remote()), 1);
    check(Error::InvalidRequest(remote()), 1);
}

#[test]
fn a_sentence_names_the_cause_once() {
    let error = Error::Connect {
        endpoint: "http://h".into(),
        source: "connection refused".into(),
    };
    assert_eq!(
        Failure::from(error).to_string(),
        "cannot connect to http://h: connection refused"
    );
}

#[test]
fn a_failure_in_json_has_the_servers_code_or_the_name_of_its_exit_code() {
    let json = |failure: Failure| serde_json::to_value(failure.to_json()).unwrap();
    let refused = json(Failure::from(Error::NoSuchKey(remote())));
    assert_eq!(
        (refused["code"].as_str(), refused["exit_code"].as_u64()),
        (Some("C"), Some(3))
    );
    assert!(refused["hint"].as_str().unwrap().contains("k2v-cli ls"));
    let usage = json(Failure::usage("no"));
    assert_eq!(
        (usage["code"].as_str(), usage["message"].as_str()),
        (Some("Usage"), Some("no"))
    );
    let with_hint = json(Failure::usage("no").with_hint("yes"));
    assert_eq!(
        (with_hint["hint"].as_str(), with_hint["exit_code"].as_u64()),
        (Some("yes"), Some(2))
    );
}

#[test]
fn a_failure_names_its_request() {
    let mut remote = *remote();
    remote.request_id = Some("1f".into());
    let json = Failure::from(Error::SlowDown(Box::new(remote)))
        .with_hint("wait")
        .to_json();
    assert_eq!(
        json.message,
        "over the rate limit: try again in 1 s (400 C: m [request 1f])"
    );
    assert_eq!(json.request_id.as_deref(), Some("1f"));
}

#[test]
fn the_hint_for_a_read_never_mentions_writes() {
    let remote = || {
        let mut remote = remote();
        remote.status = http::StatusCode::SERVICE_UNAVAILABLE;
        remote
    };
    for error in [
        Error::Unavailable(remote()),
        Error::AccessDenied(remote()),
        Error::TooLarge(remote()),
        Error::Timeout {
            after: Duration::ZERO,
        },
        Error::Disconnected("reset".into(), None),
    ] {
        let hint = |kind| hint_of(&error, kind).unwrap().to_lowercase();
        assert!(
            !hint(CallKind::Read).contains("writ"),
            "{error}: {}",
            hint(CallKind::Read)
        );
        assert_ne!(hint(CallKind::Read), hint(CallKind::Write), "{error}");
    }
}

#[test]
fn only_an_unknown_authority_is_answered_with_ca_file() {
    let advises_ca_file = |reason| {
        let error = Error::Tls {
            endpoint: "https://h".into(),
            reason,
            source: "refused".into(),
        };
        Failure::from(error).hint().unwrap().contains("--ca-file")
    };
    assert!(advises_ca_file(TlsFailure::UnknownAuthority));
    assert!(!advises_ca_file(TlsFailure::AuthorityAsServer));
    assert!(!advises_ca_file(TlsFailure::NoTls));
}
