//! Recognises JSON such as `{"rows":[…]}`, which would otherwise be read as a single record.
//!
//! Only the start of the file is available, so the object is scanned up to the point where the data
//! is cut off.

use super::fault::Fault;
use super::input::Input;
use super::record::{after, find_name, split_value};
use serde::de::IgnoredAny;

/// The maximum number of nested objects in which an array of records is searched for. In
/// `{"data":{"rows":[…]}}`, the depth is 2.
const DEPTH_MAX: usize = 3;

/// Fails with `Fault::Wrapped` if the file is a single JSON object that contains arrays of objects,
/// because those are probably the intended records. Accepts such an object if it has all the
/// `key_fields` itself.
pub(super) fn check_unwrapped(input: &Input, key_fields: &[&str]) -> Result<(), Fault> {
    let is_one_value = match serde_json::from_slice::<IgnoredAny>(input.head()) {
        Ok(_) => true,
        Err(error) => error.is_eof() && !input.is_whole(),
    };
    if !is_one_value {
        return Ok(());
    }

    let mut outline = Outline::default();
    outline.walk(input.head(), &[]);
    let has_field =
        |field: &&str| find_name(field, outline.fields.iter().map(String::as_str)).is_some();
    let is_record = !key_fields.is_empty() && key_fields.iter().all(has_field);
    if is_record || outline.arrays.is_empty() {
        return Ok(());
    }

    // Report invalid UTF-8 instead, because the `jq` command suggested for `Wrapped` would silently
    // replace such bytes.
    if str::from_utf8(input.head()).is_err_and(|error| error.error_len().is_some()) {
        return Err(Fault::NotText);
    }
    Err(Fault::Wrapped(outline.arrays))
}

#[derive(Default)]
struct Outline {
    /// The field paths of the arrays whose first element is an object.
    arrays: Vec<Vec<String>>,
    /// The dotted paths of all fields that are not arrays of objects.
    fields: Vec<String>,
}

impl Outline {
    /// Records the fields of the JSON object at the start of `json`, including nested objects,
    /// until the object ends or the data is cut off. `parents` is the path to this object.
    fn walk(&mut self, json: &[u8], parents: &[String]) -> Option<()> {
        let mut json = after(b'{', json)?;
        loop {
            let (name, rest) = split_value::<String>(json)?;
            let value = after(b':', rest)?;
            let path = [parents, &[name]].concat();

            if after(b'[', value).is_some_and(|elements| after(b'{', elements).is_some()) {
                self.arrays.push(path);
            } else {
                self.fields.push(path.join("."));
                if path.len() < DEPTH_MAX {
                    self.walk(value, &path);
                }
            }

            let (IgnoredAny, rest) = split_value(value)?;
            json = after(b',', rest)?;
        }
    }
}
