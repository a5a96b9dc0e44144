//! Encodes the application's values as MessagePack.
//!
//! Fields and variants are stored by name, so that types can evolve. Unlike JSON, it keeps every float exactly and takes
//! any map key. Types such as `IpAddr` use their text form, the only one that serde reads inside tagged enums.

use std::io::{self, Read, Write};

use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::strict;

pub(crate) fn write(value: &impl Serialize, output: impl Write) -> io::Result<()> {
    value.serialize(&mut Serializer::new(output).with_struct_map().with_human_readable()).map_err(io::Error::other)
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    write(value, &mut encoded).map(|()| encoded)
}

/// Decodes a response, to which a newer leader may have added fields.
pub(crate) fn read<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    T::deserialize(&mut Deserializer::new(input).with_human_readable()).map_err(io::Error::other)
}

/// Decodes a command or a snapshot. A node that ignored an unknown field would diverge from those that know it.
pub(crate) fn read_strictly<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    strict::deserialize(&mut Deserializer::new(input).with_human_readable()).map_err(io::Error::other)
}
