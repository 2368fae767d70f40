//! Tests of the spans that a `tracing` subscriber receives.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Metadata, Subscriber};

use crate::server::{Fault, Server};

/// Keeps a line for each of the client's spans and events. It assumes one span at a time.
#[derive(Default)]
struct Recorder(Mutex<Recording>);

#[derive(Default)]
struct Recording {
    lines: Vec<String>,
    depth: usize,
}

impl Recorder {
    fn note(&self, kind: &str, record: impl FnOnce(&mut dyn tracing::field::Visit)) {
        let mut line = kind.to_owned();
        record(&mut |field: &Field, value: &dyn Debug| write!(line, " {field}={value:?}").unwrap());
        self.0.lock().unwrap().lines.push(line);
    }
}

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("k2v_client")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.note(span.metadata().name(), |visitor| span.record(visitor));
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, values: &Record<'_>) {
        self.note("ended", |visitor| values.record(visitor));
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let is_in_span = self.0.lock().unwrap().depth > 0;
        self.note(if is_in_span { "inside" } else { "outside" }, |visitor| {
            event.record(visitor);
        });
    }

    fn enter(&self, _: &Id) {
        self.0.lock().unwrap().depth += 1;
    }

    fn exit(&self, _: &Id) {
        self.0.lock().unwrap().depth -= 1;
    }
}

#[tokio::test]
async fn a_call_has_a_span_and_each_retry_an_event() {
    // While only one subscriber exists, `tracing` would let another test's thread, which has none,
    // switch the client's spans off for all.
    let _second = Dispatch::new(NoSubscriber::new());
    let recorder = Arc::new(Recorder::default());
    let _default = tracing::subscriber::set_default(Arc::clone(&recorder));

    let server = Server::start().await;
    let bucket = server.bucket();
    server.inject(&[Fault::Refuse(503, "ServiceUnavailable"), Fault::HangUp]);
    bucket.read_item("p", "s").await.unwrap_err();
    server.inject(&[Fault::HangUp, Fault::Refuse(412, "PreconditionFailed")]);
    bucket.partition("p").set("s", "v").await.unwrap_err();

    let expected = [
        r#"k2v operation="ReadItem" bucket="my-bucket""#,
        "inside message=retrying the request error=the server is not available",
        "inside message=retrying the request error=the connection broke",
        "ended error=there is no such item",
        r#"k2v operation="Transact" bucket="my-bucket""#,
        "inside message=retrying the request error=the connection broke",
        "ended error=the condition does not hold",
    ];
    let lines = recorder.0.lock().unwrap().lines.clone();
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, start) in lines.iter().zip(expected) {
        assert!(line.starts_with(start), "{line}");
    }
}
