//! The functions that the device passes to its local copies, and what they have observed.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use k2v_client::{Credentials, CredentialsError};
use serde_json::{Value, json};
use troupe_local_copy::{
    Base, Bytes, CallbackError, Change, Conflict, Include, IndexKey, ItemKey, KeyPart,
};

use crate::{list, text};

#[derive(Default)]
pub(crate) struct Observer {
    state: Mutex<Observed>,
    merges_released: Condvar,
}

#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) merges: Vec<Value>,
    pub(crate) changed: BTreeSet<ItemKey>,
    pub(crate) errors: BTreeSet<String>,
    pub(crate) announcements: Vec<Value>,
    pub(crate) key_calls: u64,
    pub(crate) index_errors: usize,
    pub(crate) holds_merges: bool,
    merge_time: Duration,
}

impl Observer {
    pub(crate) fn state(&self) -> MutexGuard<'_, Observed> {
        self.state.lock().unwrap()
    }

    pub(crate) fn note(&self, change: Change) {
        let mut state = self.state();
        state
            .errors
            .extend(change.status.error.map(|error| error.code));
        state.index_errors += change
            .failures
            .iter()
            .filter(|failure| failure.contains("index"))
            .count();
        if let Some(keys) = change.keys.filter(|keys| !keys.is_empty()) {
            state
                .announcements
                .push(json!([keys.len(), change.status.progress]));
            state.changed.extend(keys);
        }
    }

    pub(crate) fn release_merges(&self, time_each: Duration) {
        let mut state = self.state();
        state.holds_merges = false;
        state.merge_time = time_each;
        self.merges_released.notify_all();
    }

    pub(crate) fn merge(&self, conflict: &Conflict<'_>) -> Result<Option<Bytes>, CallbackError> {
        let base = match conflict.base {
            Base::Value(value) => Some(value),
            Base::Absent | Base::Unknown => None,
        };
        let sides = [base, conflict.local, conflict.remote];
        let mut state = self.state();
        state
            .merges
            .push(json!(sides.map(|side| side.map(decoded))));
        let time = self
            .merges_released
            .wait_while(state, |state| state.holds_merges)
            .unwrap()
            .merge_time;
        std::thread::sleep(time);

        let key = &conflict.key.sort_key;
        let is_unknown = conflict.base == Base::Unknown;
        assert!(key != "unmergeable", "this merge panics");
        if key.starts_with("exact") && is_unknown {
            return Ok(Some("no base".into()));
        }
        if key == "count" || key.starts_with("exact") {
            if is_unknown {
                return Err("a count needs its base".into());
            }
            let [base, local, remote] =
                sides.map(|side| side.map_or(Ok(0), |side| decoded(side).parse::<i64>()));
            return Ok(Some((local? + remote? - base?).to_string().into()));
        }
        let [old, ours, others] = sides.map(words_of);
        Ok(joined(&(&ours & &others) | &(&(&ours | &others) - &old)))
    }

    /// Returns the keys of a value in the index `name`, whose behaviour depends on its name.
    pub(crate) fn keys(
        &self,
        name: &str,
        version: u64,
        key: &ItemKey,
        value: &Bytes,
    ) -> Result<Vec<IndexKey>, CallbackError> {
        self.state().key_calls += 1;
        let keys = match name {
            "words" => decoded(value)
                .split_whitespace()
                .map(|word| json!([word]))
                .collect(),
            "place" => json!([[key.sort_key, key.partition_key]]),
            _ => serde_json::from_slice::<Value>(value)?[format!("{name}{version}")].clone(),
        };
        let keys = keys.as_array().ok_or("the value lacks the field")?;
        keys.iter().map(index_key).collect()
    }
}

pub(crate) fn index_key(parts: &Value) -> Result<IndexKey, CallbackError> {
    let parts = parts
        .as_array()
        .ok_or("a key is a list")?
        .iter()
        .map(|part| match part {
            Value::Null => Ok(KeyPart::Null),
            Value::Bool(value) => Ok(KeyPart::Bool(*value)),
            Value::Number(value) => Ok(KeyPart::Number(value.as_f64().unwrap())),
            Value::String(value) => Ok(KeyPart::Text(value.clone())),
            Value::Array(_) | Value::Object(_) => Err("a part of a key is a scalar"),
        });
    Ok(IndexKey(parts.collect::<Result<_, _>>()?))
}

pub(crate) fn include(suffixes: &Value) -> Option<Include> {
    suffixes.as_array()?;
    let suffixes = suffixes.clone();
    Some(Arc::new(move |key| {
        if key.ends_with("undecidable") {
            return Err("this `include` fails".into());
        }
        Ok(list(&suffixes)
            .iter()
            .any(|suffix| key.ends_with(text(suffix))))
    }))
}

/// Asks the test's page server, whose URL is `page`, for the credentials of the issuer `name`.
pub(crate) fn fetch_credentials(page: &str, name: &str) -> Result<Credentials, CredentialsError> {
    let host = page.trim_start_matches("http://").trim_end_matches('/');
    let mut server = TcpStream::connect(host)?;
    server.write_all(format!("GET /{name} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    server.read_to_string(&mut response)?;
    let (_, body) = response
        .split_once("\r\n\r\n")
        .ok_or("the backend has failed")?;
    Ok(serde_json::from_str(body)?)
}

pub(crate) fn decoded(value: &Bytes) -> String {
    String::from_utf8_lossy(value).into()
}

pub(crate) fn words_of<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> BTreeSet<String> {
    let texts: Vec<_> = values.into_iter().map(decoded).collect();
    texts
        .iter()
        .flat_map(|text| text.split_whitespace())
        .map(str::to_owned)
        .collect()
}

/// Returns the value with these words in order, or `None` if there are none.
pub(crate) fn joined(words: impl IntoIterator<Item = String>) -> Option<Bytes> {
    let mut words: Vec<_> = words.into_iter().collect();
    words.sort();
    (!words.is_empty()).then(|| words.join(" ").into())
}
