//! The audit log. It has one line for each administrative change, each read of a secret, and each
//! access to items through the console.
//!
//! ```text
//! audit request=9c0e… who=token:3fa1… via=port from=10.0.0.7 action=DeleteKey result=ok details={"id":"GK35…","tokenName":"ci"}
//! ```
//!
//! Text that a caller controls appears only in `details`, which is the last field and is JSON
//! restricted to printable ASCII.

use serde::Serialize;
use serde_json::{Map, Value, json};
use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The log target of audit lines. Neither the rate limit nor the general log level applies to it.
pub const AUDIT_TARGET: &str = module_path!();

/// The name of the field of an audit line that contains JSON.
pub const DETAILS_FIELD: &str = "details";

/// Whether log lines are currently being lost. The logger sets this flag while its output fails or
/// is too slow.
pub static IS_LOG_FAILING: AtomicBool = AtomicBool::new(false);

/// The number of log lines, audit or other, that the logger has lost since the process started.
pub static LOST_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// The originator of an audited action: who performed it, and through which interface.
#[derive(Clone, Debug)]
pub struct Initiator {
    /// The identity of the caller: `operator`, `token:ID`, `node:ID` or `self`. It is a single word
    /// and never contains text that a caller controls.
    pub who: String,
    /// The interface through which the action was requested, such as `socket` or `console`.
    pub via: &'static str,
    /// The client's IP address, if the action was requested over TCP.
    pub from: Option<IpAddr>,
}

impl Initiator {
    /// Returns the initiator for an action that this node performs on its own, without a caller.
    pub fn this_node(via: &'static str) -> Initiator {
        Initiator {
            who: "self".to_owned(),
            via,
            from: None,
        }
    }

    /// Starts the audit line for `action`, which is written when it is finished or dropped. Call
    /// this before the action has any effect.
    pub fn begin(&self, action: &'static str) -> AuditLine {
        let pending = Pending {
            initiator: self.clone(),
            action,
            details: Map::new(),
        };
        AuditLine(RefCell::new(Some(pending)))
    }

    /// Writes the audit line for an action that has succeeded. `details` is a JSON object.
    pub fn record(&self, action: &'static str, details: Value) {
        let line = self.begin(action);
        line.record_fields(details);
        line.finish("ok");
    }
}

/// The audit line of an action in progress.
///
/// If the line is dropped before it is finished, for example because the caller disconnected, it is
/// written with the result `interrupted`. The `Default` value writes nothing.
#[derive(Default)]
pub struct AuditLine(RefCell<Option<Pending>>);

struct Pending {
    initiator: Initiator,
    action: &'static str,
    details: Map<String, Value>,
}

impl AuditLine {
    /// Sets the field `name` in the line's details. Does nothing if `value` is null. A value that
    /// is too long is truncated.
    pub fn note(&self, name: &str, value: impl Serialize) {
        let Some(pending) = &mut *self.0.borrow_mut() else {
            return;
        };
        let value = json!(value);
        if !value.is_null() {
            pending.details.insert(name.to_owned(), bounded(value));
        }
    }

    /// Adds each field of the JSON object `value` to the line's details. A value that is not an
    /// object is added as the field `body`.
    pub fn record_fields(&self, value: Value) {
        match value {
            Value::Object(fields) => fields
                .iter()
                .for_each(|(name, value)| self.note(name, value)),
            other => self.note("body", other),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.0
            .borrow()
            .as_ref()
            .is_some_and(|pending| pending.details.contains_key(name))
    }

    /// Removes all fields from the line's details except the fields listed in `names`.
    pub fn keep_only(&self, names: &[&str]) {
        if let Some(pending) = &mut *self.0.borrow_mut() {
            pending
                .details
                .retain(|name, _| names.contains(&name.as_str()));
        }
    }

    /// Discards the audit line, so that it is never written.
    pub fn discard(&self) {
        self.0.take();
    }

    /// Writes the audit line with `result`, which must be a single word. Does nothing if the line
    /// was already written or discarded.
    pub fn finish(&self, result: &str) {
        let Some(Pending {
            initiator: Initiator { who, via, from },
            action,
            details,
        }) = self.0.take()
        else {
            return;
        };
        let from = from.map_or_else(|| "-".to_owned(), |address| address.to_string());
        let details = ascii_json(&details.into());
        log::info!(who:%, via, from:%, action, result, details:%; "audit");
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        self.finish("interrupted");
    }
}

fn bounded(value: Value) -> Value {
    let text = ascii_json(&value);
    if text.len() <= DETAIL_BYTES_MAX {
        value
    } else {
        json!({ "truncated": &text[..DETAIL_BYTES_MAX] })
    }
}

/// Serializes `value` as JSON, escaping every character that is not printable ASCII. Standard JSON
/// leaves some characters unescaped that log viewers treat as a line break or as a change of text
/// direction.
fn ascii_json(value: &Value) -> String {
    let mut text = String::new();
    for unit in value.to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => text.push(byte.into()),
            _ => text.push_str(&format!("\\u{unit:04x}")),
        }
    }
    text
}

/// The maximum size in bytes of the JSON of one field in `details`.
///
/// Each field is truncated separately, so that a long field cannot hide another field. A line has
/// at most a dozen fields, so it stays below the 48 KiB at which journald would split it.
const DETAIL_BYTES_MAX: usize = 2000;
