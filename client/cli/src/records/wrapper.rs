//! Recognises JSON such as `{"rows":[…]}`, which would otherwise be read as a single record.
//!
//! Only the start of the file is at hand, so the object is walked as far as it goes.

use super::fault::Fault;
use super::input::Input;
use super::record::{after, split_value};
use serde::de::IgnoredAny;

/// How many objects may enclose an array, as two do in `{"data":{"rows":[…]}}`.
const DEPTH_MAX: usize = 3;

/// Fails if the file is one object that has arrays of objects, and is no record with these keys.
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
    let has_field = |field: &&str| outline.fields.iter().any(|known| known == field);
    let is_record = !key_fields.is_empty() && key_fields.iter().all(has_field);
    if is_record || outline.arrays.is_empty() {
        return Ok(());
    }

    // `jq` would replace such bytes without a word.
    if str::from_utf8(input.head()).is_err_and(|error| error.error_len().is_some()) {
        return Err(Fault::NotText);
    }
    Err(Fault::Wrapped(outline.arrays))
}

#[derive(Default)]
struct Outline {
    /// The paths of the arrays that begin with an object.
    arrays: Vec<Vec<String>>,
    /// The paths of the other fields, with dots.
    fields: Vec<String>,
}

impl Outline {
    /// Notes the fields of the object at the start of `json`, until it ends or is cut off.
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
