//! A serde serializer wrapper that rejects the values that MessagePack would not give back. It changes no output.
//!
//! - `Some(x)` is encoded as `x`, and `None` and `()` as nil. So `Some(None)` and `Some(())` would decode as `None`.
//! - The decoder limits the nesting of arrays and maps, but the encoder does not.

use serde::ser::{self, Error, Serialize, Serializer};

/// The most nested arrays and maps that `rmp_serde` decodes. An enum variant with data is a map of one entry.
const DEPTH_MAX: usize = 1023;

/// Serializes as the wrapped value, or fails if that would not be decoded again unchanged.
pub(super) struct Checked<'a, T>(pub(super) &'a T);

impl<T: Serialize> Serialize for Checked<'_, T> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Exact(output, Location::default()))
    }
}

/// Wraps a value, a serializer, or the serializer of a compound's items.
struct Exact<T>(T, Location);

#[derive(Clone, Copy, Default)]
struct Location {
    /// The number of arrays and maps around the value.
    depth: usize,
    /// Whether the value is the whole encoding of a `Some`.
    is_in_some: bool,
    /// The innermost struct field around the value. Errors name no map key, because an alarm must not show data.
    field: Option<&'static str>,
}

impl Location {
    /// The location of a compound's items, which are `levels` arrays and maps deeper.
    fn nested<E: Error>(self, levels: usize) -> Result<Self, E> {
        let depth = self.depth + levels;
        if depth > DEPTH_MAX {
            return Err(self.error(&format!(
                "is nested more than {DEPTH_MAX} levels deep, and could not be decoded: use a flat collection"
            )));
        }
        Ok(Self { depth, is_in_some: false, ..self })
    }

    fn check_nil<E: Error>(self) -> Result<(), E> {
        if self.is_in_some {
            return Err(self.error(
                "has a `Some` of an empty value, such as `Some(None)` or `Some(())`, which would be decoded as \
                 `None`: use an enum",
            ));
        }
        Ok(())
    }

    #[cold]
    fn error<E: Error>(self, problem: &str) -> E {
        match self.field {
            Some(field) => E::custom(format_args!("the field `{field}` {problem}")),
            None => E::custom(format_args!("the value {problem}")),
        }
    }
}

impl<T: Serialize + ?Sized> Serialize for Exact<&T> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Exact(output, self.1))
    }
}

macro_rules! forward_value {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        }
    )*};
}

macro_rules! forward_compound {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident, $levels:literal;)*) => {$(
        type $compound = Exact<S::$compound>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            let location = self.1.nested($levels)?;
            Ok(Exact(self.0.$method($($argument),*)?, location))
        }
    )*};
}

impl<S: Serializer> Serializer for Exact<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.1.check_nil()?;
        self.0.serialize_none()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.1.check_nil()?;
        self.0.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.serialize_some(&Exact(value, Location { is_in_some: true, ..self.1 }))
    }

    /// A unit struct is an empty array.
    fn serialize_unit_struct(self, name: &'static str) -> Result<S::Ok, S::Error> {
        self.1.nested(1)?;
        self.0.serialize_unit_struct(name)
    }

    /// A newtype struct is encoded as its content.
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_struct(name, &Exact(value, self.1))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_variant(name, index, variant, &Exact(value, self.1.nested(1)?))
    }

    forward_value! {
        serialize_bool(value: bool) serialize_char(value: char) serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32) serialize_i64(value: i64)
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32) serialize_u64(value: u64)
        serialize_i128(value: i128) serialize_u128(value: u128) serialize_f32(value: f32) serialize_f64(value: f64)
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str)
    }

    forward_compound! {
        serialize_seq(length: Option<usize>) -> SerializeSeq, 1;
        serialize_map(length: Option<usize>) -> SerializeMap, 1;
        serialize_tuple(length: usize) -> SerializeTuple, 1;
        serialize_tuple_struct(name: &'static str, length: usize) -> SerializeTupleStruct, 1;
        serialize_struct(name: &'static str, length: usize) -> SerializeStruct, 1;
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, length: usize)
            -> SerializeTupleVariant, 2;
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, length: usize)
            -> SerializeStructVariant, 2;
    }
}

macro_rules! wrap_items {
    ($($compound:ident($($method:ident),*))*) => {$(
        impl<S: ser::$compound> ser::$compound for Exact<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), S::Error> {
                self.0.$method(&Exact(item, self.1))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

wrap_items! {
    SerializeSeq(serialize_element) SerializeTuple(serialize_element) SerializeMap(serialize_key, serialize_value)
    SerializeTupleStruct(serialize_field) SerializeTupleVariant(serialize_field)
}

macro_rules! wrap_fields {
    ($($compound:ident)*) => {$(
        impl<S: ser::$compound> ser::$compound for Exact<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, item: &T) -> Result<(), S::Error> {
                self.0.serialize_field(name, &Exact(item, Location { field: Some(name), ..self.1 }))
            }

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

wrap_fields! { SerializeStruct SerializeStructVariant }

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::DEPTH_MAX;
    use crate::state_machine::typed::codec;

    #[derive(Serialize)]
    struct Newtype<T>(T);

    #[derive(Serialize)]
    enum Container<T> {
        Newtype(T),
        Tuple(u8, T),
        Struct { limit: T },
    }

    fn write(value: &impl Serialize) -> Result<Vec<u8>, String> {
        let mut written = Vec::new();
        codec::write(value, &mut written).map(|()| written).map_err(|error| error.to_string())
    }

    #[test]
    fn some_that_would_become_none_is_rejected_at_any_place() {
        let lossy = Some(None::<u8>);
        for written in [
            write(&lossy),
            write(&Some(())),
            write(&Some(Some(Newtype(Box::new(()))))),
            write(&Some(json!(null))),
            write(&(1, vec![lossy])),
            write(&BTreeMap::from([(lossy, 1)])),
            write(&BTreeMap::from([(1, lossy)])),
            write(&Container::Newtype(lossy)),
            write(&Container::Tuple(1, lossy)),
        ] {
            assert!(written.unwrap_err().starts_with("the value has a `Some` of an empty value"));
        }
        assert!(write(&Container::Struct { limit: [lossy] }).unwrap_err().starts_with("the field `limit` has"));
    }

    #[test]
    fn accepted_values_keep_their_encoding() {
        #[derive(Serialize)]
        struct Unit;
        #[derive(Serialize)]
        struct Flattened {
            #[serde(flatten)]
            addresses: BTreeMap<&'static str, IpAddr>,
        }
        let value = (
            (None::<Option<u8>>, Some(Some(1)), Some([None::<u8>]), Some(Unit), Some(Container::Newtype(()))),
            (Container::Tuple(1, u128::MAX), Container::Struct { limit: vec![0xff_u8] }, Newtype(-0.0_f32)),
            Flattened { addresses: BTreeMap::from([("host", [127, 0, 0, 1].into())]) },
        );
        assert_eq!(write(&value).unwrap(), codec::encode(&value).unwrap());
    }

    #[test]
    fn depth_limit_is_that_of_the_decoder() {
        #[derive(Serialize, Deserialize)]
        struct Chain {
            next: Option<Box<Chain>>,
        }
        let chain = |depth| (1..depth).fold(Chain { next: None }, |next, _| Chain { next: Some(Box::new(next)) });
        codec::with_deep_stack(|| {
            codec::read::<Chain>(&write(&chain(DEPTH_MAX)).unwrap()[..]).unwrap();
            let too_deep = chain(DEPTH_MAX + 1);
            assert!(codec::read::<Chain>(&codec::encode(&too_deep).unwrap()[..]).is_err());
            assert!(write(&too_deep).unwrap_err().starts_with("the field `next` is nested more than 1023 levels"));
        });
    }
}
