//! The audit log: one line for each change, each reading of a secret, and each access of the
//! console to items.
//!
//! ```text
//! audit request=9c0e… who=token:3fa1… via=port from=10.0.0.7 action=DeleteKey result=ok details={"id":"GK35…","tokenName":"ci"}
//! ```
//!
//! Text that a caller chose appears only in `details`, which comes last and is JSON in printable
//! ASCII.

use serde::Serialize;
use serde_json::{Map, Value, json};
use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The log target of audit lines. Neither the rate limit nor the general log level applies to it.
pub const AUDIT_TARGET: &str = module_path!();

/// The field of a line that holds JSON.
pub const DETAILS_FIELD: &str = "details";

/// Set by the logger while its output fails, or is so slow that lines are lost.
pub static IS_LOG_FAILING: AtomicBool = AtomicBool::new(false);

/// The lines of any kind that the logger has lost since the start.
pub static LOST_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// Who acts, and from where.
#[derive(Clone, Debug)]
pub struct Initiator {
    /// One word that no caller chose: `operator`, `token:ID`, `node:ID` or `self`.
    pub who: String,
    /// The entrance, such as `socket` or `console`.
    pub via: &'static str,
    /// The peer of the TCP connection, if there is one.
    pub from: Option<IpAddr>,
}

impl Initiator {
    /// This node, acting without a caller.
    pub fn this_node(via: &'static str) -> Initiator {
        Initiator {
            who: "self".to_owned(),
            via,
            from: None,
        }
    }

    /// Begins the line of an action. Call it before the action has any effect.
    pub fn begin(&self, action: &'static str) -> AuditLine {
        let pending = Pending {
            initiator: self.clone(),
            action,
            details: Map::new(),
        };
        AuditLine(RefCell::new(Some(pending)))
    }

    /// Writes the line of an action that has succeeded. `details` is a JSON object.
    pub fn record(&self, action: &'static str, details: Value) {
        let line = self.begin(action);
        line.record_fields(details);
        line.finish("ok");
    }
}

/// The line of an action in progress. If it is dropped unfinished, as when the caller hangs up, it
/// is written with the result `interrupted`. The default writes nothing.
#[derive(Default)]
pub struct AuditLine(RefCell<Option<Pending>>);

struct Pending {
    initiator: Initiator,
    action: &'static str,
    details: Map<String, Value>,
}

impl AuditLine {
    /// Adds or replaces a detail, unless it is null.
    pub fn note(&self, name: &str, value: impl Serialize) {
        let Some(pending) = &mut *self.0.borrow_mut() else {
            return;
        };
        let value = json!(value);
        if !value.is_null() {
            pending.details.insert(name.to_owned(), bounded(value));
        }
    }

    /// Adds each field of a JSON object, or else the value as `body`.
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

    /// Removes all other details.
    pub fn keep_only(&self, names: &[&str]) {
        if let Some(pending) = &mut *self.0.borrow_mut() {
            pending
                .details
                .retain(|name, _| names.contains(&name.as_str()));
        }
    }

    /// Ends the line without writing it.
    pub fn discard(&self) {
        self.0.take();
    }

    /// Writes the line, unless it has ended. `result` is one word.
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

/// JSON leaves characters unescaped at which some programs end a line or reverse the text.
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

/// Bytes of JSON in one detail. Each is cut by itself, so that a long one hides no other. With the
/// dozen details that a line has at most, it stays below the 48 KiB at which journald would begin
/// another line.
const DETAIL_BYTES_MAX: usize = 2000;
