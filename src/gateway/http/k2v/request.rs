//! Parses JSON request bodies into validated values. The body's hash has already been verified.
//!
//! A field whose name is a [parameter of another call](crate::http::words) is rejected unless it is
//! `null`. Each type decides how to treat other unknown fields. The types of writing calls reject
//! them, because ignoring a misspelt field would widen or lose a write.

use crate::http::error::ApiError;
use crate::http::words::is_word;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

/// Parses the whole body as one JSON object.
pub(super) fn parse<'b, T: Deserialize<'b>>(body: &'b [u8]) -> Result<T, ApiError> {
    let text = std::str::from_utf8(body).map_err(|_| ApiError::BodyNotText)?;
    let Object(object) = serde_json::from_str(text).map_err(ApiError::Json)?;
    Ok(object)
}

/// Parses the body as a JSON list of at most `elements_max` objects. A longer list fails with
/// `TooManyElements`, and its excess elements are skipped without being stored.
pub(super) fn parse_list<'b, T: Deserialize<'b>>(
    body: &'b [u8],
    elements_max: usize,
) -> Result<Vec<T>, ApiError> {
    let text = std::str::from_utf8(body).map_err(|_| ApiError::BodyNotText)?;
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let seed = BoundedList::<T> {
        elements_max,
        element: PhantomData,
    };
    let list = seed
        .deserialize(&mut deserializer)
        .map_err(ApiError::Json)?;
    let Some(list) = list else {
        return Err(ApiError::TooManyElements { elements_max });
    };
    deserializer.end().map_err(ApiError::Json)?;
    Ok(list)
}

/// Declares the JSON struct of a range query, with the common fields `prefix`, `start` and `end`
/// followed by the call's own fields.
///
/// Serde's `flatten` would do the same, but it buffers all other fields until the end of the
/// object. A body full of unknown fields would then need many times its size in memory.
macro_rules! range_query {
    ($(#[$attribute:meta])* struct $name:ident { $($own:tt)* }) => {
        #[derive(Debug, Deserialize)]
        $(#[$attribute])*
        #[serde(rename_all = "camelCase")]
        pub(super) struct $name {
            /// Selects only sort keys that begin with this prefix.
            prefix: Option<String>,
            /// The first sort key, inclusive. It must begin with `prefix`.
            start: Option<String>,
            /// The last sort key, exclusive.
            end: Option<String>,
            $($own)*
        }

        impl $name {
            /// Moves `prefix`, `start` and `end` out of the query into an ascending listing without
            /// a limit.
            fn take_bounds(&mut self) -> Listing {
                let prefix = self.prefix.take();
                let start = self.start.take();
                let end = self.end.take();
                Listing { prefix, start, end, limit: None, reverse: false }
            }
        }
    };
}
pub(super) use range_query;

/// Deserializes a boolean field, and treats `null` as false, like a missing field.
pub(super) fn null_is_false<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or(false))
}

/// A JSON field that distinguishes `null` from a missing field. The field must have
/// `#[serde(default)]`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Nullable<T> {
    #[default]
    Absent,
    Null,
    Given(T),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Nullable<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nullable<T>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map_or(Nullable::Null, Nullable::Given))
    }
}

/// A JSON string that is borrowed from the body, or copied if it contains an escape sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Text<'b>(pub(super) Cow<'b, str>);

impl<'de: 'b, 'b> Deserialize<'de> for Text<'b> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text<'b>, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Text<'de>, E> {
        Ok(Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Text<'de>, E> {
        Ok(Text(Cow::Owned(text.to_owned())))
    }
}

/// Deserializes `T` only from a JSON object. Serde's derived implementation would also accept an
/// array of the field values.
pub(super) struct Object<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object<T>, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Object<T>, A::Error> {
        T::deserialize(OwnFields { fields, own: &[] }).map(Object)
    }
}

/// A deserializer for a JSON object that filters out fields which belong to other K2V calls. Such a
/// field is skipped if it is `null`, and is an error otherwise.
struct OwnFields<A> {
    fields: A,
    /// The field names of the target type, which serde passes to `deserialize_struct`.
    own: &'static [&'static str],
}

impl<'de, A: MapAccess<'de>> Deserializer<'de> for OwnFields<A> {
    type Error = A::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, A::Error> {
        visitor.visit_map(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        own: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        visitor.visit_map(OwnFields {
            fields: self.fields,
            own,
        })
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for OwnFields<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        while let Some(Text(name)) = self.fields.next_key::<Text<'de>>()? {
            if self.own.iter().any(|own| *own == name) || !is_word(&name) {
                return seed
                    .deserialize(StrDeserializer::<A::Error>::new(&name))
                    .map(Some);
            }
            if self.fields.next_value::<Option<IgnoredAny>>()?.is_some() {
                let own = self.own.join("`, `");
                return Err(A::Error::custom(format!(
                    "this call does not take the field `{name}`, only `{own}`"
                )));
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.fields.next_value_seed(seed)
    }
}

/// A field that is a list of at most `MAX` objects.
pub(super) struct List<T, const MAX: usize>(pub(super) Vec<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let list = BoundedList {
            elements_max: MAX,
            element: PhantomData,
        }
        .deserialize(deserializer)?;
        list.map(List)
            .ok_or_else(|| D::Error::custom(ApiError::TooManyElements { elements_max: MAX }))
    }
}

struct BoundedList<T> {
    elements_max: usize,
    element: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for BoundedList<T> {
    type Value = Option<Vec<T>>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedList<T> {
    type Value = Option<Vec<T>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Object(element)) = elements.next_element()? {
            list.push(element);
            if list.len() > self.elements_max {
                drop(list);
                // Skip the remaining elements without storing them, because serde requires reading
                // to the end of the list.
                while elements.next_element::<IgnoredAny>()?.is_some() {}
                return Ok(None);
            }
        }
        Ok(Some(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    type Row = BTreeMap<String, u8>;

    #[test]
    fn a_list_may_have_as_many_elements_as_it_may() {
        let rows = parse_list::<Row>(br#"[{"a":1}, {"a":2}]"#, 2).unwrap();
        assert_eq!(rows.iter().map(|row| row["a"]).collect::<Vec<_>>(), [1, 2]);
        assert!(parse_list::<Row>(b"[]", 2).unwrap().is_empty());
        let refused = parse_list::<Row>(b"[{},{},{},1]", 2).unwrap_err();
        assert!(matches!(
            refused,
            ApiError::TooManyElements { elements_max: 2 }
        ));
    }

    #[test]
    fn what_is_not_one_whole_list_of_objects_is_refused() {
        for body in [
            &b""[..],
            b"{}",
            b"[{}",
            b"[{}]x",
            b"[{},]",
            b"null",
            b"[-1]",
            b"[[]]",
            b"[null]",
        ] {
            assert!(
                matches!(parse_list::<Row>(body, 9), Err(ApiError::Json(_))),
                "{body:?}"
            );
        }
        assert!(matches!(
            parse_list::<Row>(b"[\"\xff\"]", 9),
            Err(ApiError::BodyNotText)
        ));
        let deep = "[".repeat(100_000);
        assert!(matches!(
            parse::<Row>(deep.as_bytes()),
            Err(ApiError::Json(_))
        ));
        let deep = "{\"a\":".repeat(100_000);
        assert!(matches!(
            parse::<BTreeMap<String, IgnoredAny>>(deep.as_bytes()),
            Err(ApiError::Json(_))
        ));
    }

    #[test]
    fn a_list_of_an_objects_values_is_not_the_object() {
        #[derive(Debug, Deserialize)]
        struct Pair {
            a: u8,
            b: Option<u8>,
        }
        let pair: Pair = parse(br#"{"b":2,"a":1}"#).unwrap();
        assert_eq!((pair.a, pair.b), (1, Some(2)));
        assert!(matches!(parse::<Pair>(b"[1,2]"), Err(ApiError::Json(_))));
        assert!(matches!(
            parse_list::<Pair>(b"[[1,2]]", 9),
            Err(ApiError::Json(_))
        ));
    }

    #[test]
    fn text_is_borrowed_unless_it_is_escaped() {
        let texts: BTreeMap<String, Text<'_>> =
            parse(br#"{"plain":"plain", "escaped":"a\nb"}"#).unwrap();
        assert!(matches!(&texts["plain"].0, Cow::Borrowed("plain")));
        assert_eq!(texts["escaped"].0, "a\nb");
    }
}
