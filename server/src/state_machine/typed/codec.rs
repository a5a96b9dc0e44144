//! The default encoding of the commands, responses and snapshots of a [`Machine`](super::Machine). An application can
//! use it in its own `save` and `restore`.
//!
//! The encoding is MessagePack. Fields and variants are stored by name, so that types can evolve. Unlike JSON, it keeps
//! every float exactly and takes any map key. Serde's human-readable mode is on, so types such as `IpAddr` use their
//! text form, the only form that serde reads inside tagged enums.

use std::io::{self, Read, Write};

use d_engine_proto::limits::REQUEST_BYTES_MAX;
use rmp_serde::config::BytesMode;
use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{exact, strict};

/// Encodes a value, as the default [`Machine::save`](super::Machine::save) does.
///
/// # Errors
/// If the value's `Serialize` or the output fails, or if [`read`] would not return the same value: it contains a `Some`
/// of an empty value, such as `Some(None)` or `Some(())`, or is nested more than 1023 levels deep.
pub fn write(value: &impl Serialize, output: impl Write) -> io::Result<()> {
    write_with(&exact::Checked(value), output, BytesMode::Normal)
}

/// Decodes a value, as the default [`Machine::restore`](super::Machine::restore) does.
///
/// # Errors
/// If reading fails, if the input is not such a value, or if it has an unknown field: a node that ignored a field would
/// diverge from the nodes that know it.
pub fn read<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    strict::deserialize(&mut Deserializer::new(input).with_human_readable()).map_err(io::Error::other)
}

/// Runs a save or a restore on a stack that holds the deepest state. Serde recurses, and an unoptimised build overflows
/// a thread's usual 2 MiB before the limit on nesting. Only the pages that are used take memory.
pub(crate) fn with_deep_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::grow(64 << 20, work)
}

fn write_with(value: &impl Serialize, output: impl Write, bytes_mode: BytesMode) -> io::Result<()> {
    let mut serializer = Serializer::new(output).with_struct_map().with_human_readable().with_bytes(bytes_mode);
    value.serialize(&mut serializer).map_err(io::Error::other)
}

/// Encodes a response, without the checks of [`write()`]. Sessions cache responses, so members of every release must
/// encode the same ones.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    write_with(value, &mut encoded, BytesMode::Normal).map(|()| encoded)
}

/// Encodes a command with the checks of [`write()`], and verifies that it can be decoded again, because an undecodable
/// command in the log would stop every member.
pub(crate) fn encode_command<C: Serialize + DeserializeOwned>(command: &C) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    write(command, &mut encoded)?;
    // In the normal form, each byte of a `Vec<u8>` takes up to two bytes. The compact form, a MessagePack byte string,
    // is only a fallback for a command that would be too large, because some types, such as tagged enums, cannot read
    // it.
    if encoded.len() as u64 > REQUEST_BYTES_MAX {
        let mut compact = Vec::new();
        write_with(command, &mut compact, BytesMode::ForceIterables)?;
        let survives_round_trip = |decoded: C| encode(&decoded).is_ok_and(|again| again.len() == encoded.len());
        if compact.len() as u64 <= REQUEST_BYTES_MAX && read(&compact[..]).is_ok_and(survives_round_trip) {
            return Ok(compact);
        }
    }
    read::<C>(&encoded[..]).map(drop).map(|()| encoded)
}

/// Decodes a response. Ignores unknown fields, which a newer leader may have added.
pub(crate) fn read_response<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    T::deserialize(&mut Deserializer::new(input).with_human_readable()).map_err(io::Error::other)
}
