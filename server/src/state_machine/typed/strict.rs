//! A serde deserializer wrapper that makes every type reject unknown fields, as if it had
//! `#[serde(deny_unknown_fields)]`.
//!
//! A derived `Deserialize` skips the value of an unknown field with `deserialize_ignored_any`, which fails here. All
//! other methods delegate to the inner value, and wrap the visitors and accessors that they pass on. The crate
//! `serde_ignored` is no alternative, because it cannot read maps with compound or binary keys.

use std::cell::RefCell;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// The longest field name that the error for an unknown field shows. A longer string is assumed to be data instead of a
/// field name, and is not copied.
const NAME_BYTES_MAX: usize = 128;

pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(input: D) -> Result<T, D::Error> {
    T::deserialize(Strict(input, &RefCell::default()))
}

/// Wraps a serde deserializer, visitor or accessor, together with the last string that was read. Before a field's
/// value, that string is the field's name.
struct Strict<'a, T>(T, &'a RefCell<String>);

macro_rules! forward_with_visitor {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($argument,)* Strict(visitor, self.1))
        }
    )*};
}

macro_rules! forward_value {
    ($($method:ident($($value:ident: $type:ty)?))*) => {$(
        fn $method<E: Error>(self, $($value: $type)?) -> Result<Self::Value, E> {
            self.0.$method($($value)?)
        }
    )*};
}

macro_rules! forward_nested {
    ($($method:ident($access:ident))*) => {$(
        fn $method<A: $access<'de>>(self, nested: A) -> Result<Self::Value, A::Error> {
            self.0.$method(Strict(nested, self.1))
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Strict<'_, T> {
    type Error = T::Error;

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, T::Error> {
        Err(Error::custom(format!("unknown field `{}`", self.1.borrow())))
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }

    forward_with_visitor! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_identifier()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map() deserialize_tuple(length: usize)
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

impl<'de, T: Visitor<'de>> Visitor<'de> for Strict<'_, T> {
    type Value = T::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(formatter)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T::Value, E> {
        let name = if text.len() <= NAME_BYTES_MAX { text } else { "?" };
        name.clone_into(&mut self.1.borrow_mut());
        self.0.visit_str(text)
    }

    // Owned and borrowed strings and bytes need no methods here: serde's defaults call `visit_str` and `visit_bytes`.
    forward_value! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char) visit_bytes(value: &[u8])
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i64(value: i64) visit_i128(value: i128)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u64(value: u64) visit_u128(value: u128)
        visit_f32(value: f32) visit_f64(value: f64)
    }

    forward_nested! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<T::Value, D::Error> {
        self.0.deserialize(Strict(input, self.1))
    }
}

impl<'de, T: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, T> {
    type Error = T::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.0.next_element_seed(Strict(seed, self.1))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, T: MapAccess<'de>> MapAccess<'de> for Strict<'_, T> {
    type Error = T::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.0.next_key_seed(Strict(seed, self.1))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, T::Error> {
        self.0.next_value_seed(Strict(seed, self.1))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'a, 'de, T: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, T> {
    type Error = T::Error;
    type Variant = Strict<'a, T::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), T::Error> {
        let (name, content) = self.0.variant_seed(seed)?;
        Ok((name, Strict(content, self.1)))
    }
}

impl<'de, T: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, T> {
    type Error = T::Error;

    fn unit_variant(self) -> Result<(), T::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, T::Error> {
        self.0.newtype_variant_seed(Strict(seed, self.1))
    }

    forward_with_visitor! {
        tuple_variant(length: usize)
        struct_variant(fields: &'static [&'static str])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use crate::state_machine::typed::codec;

    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Old {
        id: u8,
    }

    fn decode<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
        codec::read(&codec::encode(value).unwrap()[..]).map_err(|error| error.to_string())
    }

    fn keyed<K: Ord>(key: K) -> BTreeMap<K, u8> {
        BTreeMap::from([(key, 1)])
    }

    #[test]
    fn maps_may_have_keys_of_any_type() {
        let maps = (
            keyed(("alice".to_owned(), u128::MAX)),
            keyed(vec![0xff_u8]),
            keyed([7_u8; 32]),
            keyed(Old { id: 1 }),
            keyed(None::<char>),
            keyed(IpAddr::from([127, 0, 0, 1])),
        );
        assert_eq!(decode(&maps), Ok(maps));
    }

    #[test]
    fn unknown_field_is_rejected_at_any_depth() {
        #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
        struct New {
            id: u8,
            added: u8,
        }
        #[derive(Debug, Serialize, Deserialize)]
        struct Newtype<T>(T);
        #[derive(Debug, Serialize, Deserialize)]
        enum Container<T: Ord> {
            Key(BTreeMap<T, u8>),
            Tuple(u8, Option<T>),
            Struct { list: Vec<Newtype<T>> },
        }
        let new = || New { id: 1, added: 2 };
        let list = vec![Newtype(new())];
        for container in [Container::Key(keyed(new())), Container::Tuple(0, Some(new())), Container::Struct { list }] {
            assert_eq!(decode::<Container<Old>>(&container).unwrap_err(), "unknown field `added`");
        }
    }
}
