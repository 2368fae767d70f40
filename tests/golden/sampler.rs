//! Generates samples of a type from its `Deserialize` implementation, until each variant of each
//! nested enum has occurred.
//!
//! Options are `Some`, and lists and maps have one entry. Numbers and strings all get different
//! values, so that two fields cannot swap places unnoticed. `serde-reflection` traverses types in
//! the same way, but requires all type names to be distinct.

use serde::de::value::Error;
use serde::de::{
    DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};
use serde::{Deserialize, Deserializer};
use std::any::type_name;
use std::collections::{BTreeSet, VecDeque};

/// Some fields of bytes must hold an item. This one has the value `hi`.
const ITEM: &[u8] = b"\x01\x08\x07\x06\x05\x04\x03\x02\x01\x00\x01\xad\x02\x01\x02hi";

const LETTERS: &str = "abcdefghijklmnopqrstuvwxyz";

pub(crate) fn samples<T: Deserialize<'static>>() -> Vec<T> {
    let mut samples = Vec::new();
    let mut known = BTreeSet::new();
    let mut plans = VecDeque::from([Vec::new()]);
    while let Some(choices) = plans.pop_front() {
        let mut sampler = Sampler {
            choices,
            enums: Vec::new(),
            count: 0,
        };
        let sample = T::deserialize(&mut sampler);
        samples.push(sample.unwrap_or_else(|error| panic!("{}: {error}", type_name::<T>())));
        for (at, (name, variants)) in sampler.enums.into_iter().enumerate() {
            if known.insert(name) {
                plans.extend(
                    (1..variants).map(|variant| [&sampler.choices[..at], &[variant]].concat()),
                );
            }
        }
    }
    samples
}

struct Sampler {
    /// The variant of each enum, in the order of their occurrence. Further enums get their first
    /// variant.
    choices: Vec<usize>,
    /// The enums that have occurred, with the number of their variants.
    enums: Vec<(&'static str, usize)>,
    count: u8,
}

impl Sampler {
    fn next(&mut self) -> u8 {
        self.count = self.count % 100 + 1;
        self.count
    }
}

/// A number does not fit into the next smaller type, so a narrowed field cannot read its sample. A
/// `u128` is an expiry.
macro_rules! numbers {
    ($($method:ident $visit:ident $top:expr;)*) => {$(
        fn $method<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(below($top, self.next()))
        }
    )*};
}

fn below<N: From<u8> + std::ops::Sub<Output = N>>(top: N, distance: u8) -> N {
    top - N::from(distance)
}

impl Deserializer<'static> for &mut Sampler {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 u8::MAX;
        deserialize_u16 visit_u16 1_000;
        deserialize_u32 visit_u32 100_000;
        deserialize_u64 visit_u64 10_000_000_000;
        deserialize_u128 visit_u128 1_000_000_000_000;
        deserialize_i64 visit_i64 -10_000_000_000;
    }

    serde::forward_to_deserialize_any! { <V: Visitor<'static>> i8 i16 i32 f32 f64 char unit_struct identifier ignored_any }

    fn deserialize_any<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        let unknown =
            |_: Error| Error::custom(format!("add {} to {}", type_name::<V::Value>(), file!()));
        visitor.visit_unit().map_err(unknown)
    }

    fn deserialize_unit<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.next().is_multiple_of(2))
    }

    fn deserialize_str<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(&LETTERS[usize::from(self.next()) % 24..][..3])
    }

    fn deserialize_string<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(ITEM)
    }

    fn deserialize_byte_buf<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'static>>(
        self,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Entries {
            sampler: self,
            left,
        })
    }

    fn deserialize_tuple_struct<V: Visitor<'static>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Entries {
            sampler: self,
            left: 1,
        })
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enums.push((type_name::<V::Value>(), variants.len()));
        self.choices
            .resize(self.choices.len().max(self.enums.len()), 0);
        visitor.visit_enum(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl EnumAccess<'static> for &mut Sampler {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = self.choices[self.enums.len() - 1];
        seed.deserialize(variant.into_deserializer())
            .map(|variant| (variant, self))
    }
}

impl VariantAccess<'static> for &mut Sampler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'static>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

struct Entries<'a> {
    sampler: &'a mut Sampler,
    left: usize,
}

impl SeqAccess<'static> for Entries<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        seed.deserialize(&mut *self.sampler).map(Some)
    }
}

impl MapAccess<'static> for Entries<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.sampler)
    }
}

#[test]
fn variants_within_variants_lists_and_options_are_sampled() {
    let sampled = samples::<Result<u8, Vec<Option<Result<(), (u16, u16)>>>>>();
    assert_eq!(
        sampled,
        [
            Ok(254),
            Err(vec![Some(Ok(()))]),
            Err(vec![Some(Err((999, 998)))])
        ]
    );
}
