//! Protobuf descriptors, for decoding values that are Protobuf messages.

use d_engine_cli_common::encoding::decode_text;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};

/// The message types as which values can be decoded.
#[derive(Clone, Debug, Default)]
pub struct MessageTypes {
    pool: DescriptorPool,
    /// The message type of the keys with each prefix; the longest prefix first.
    by_prefix: Vec<(Vec<u8>, MessageDescriptor)>,
}

/// The reason why the message types cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum MessageTypesError {
    #[error(
        "it is not a Protobuf descriptor set ({0}). To create one: protoc --include_imports --descriptor_set_out=FILE, or \
         buf build -o FILE"
    )]
    Malformed(#[from] prost_reflect::DescriptorError),
    #[error("the descriptor set has no message type {name}; it has {known}")]
    Unknown { name: String, known: String },
}

impl MessageTypes {
    /// Reads a `FileDescriptorSet`. Each choice assigns a message type to keys: `package.Message`, or
    /// `prefix=package.Message` for the keys that begin with a prefix, written as on the command line.
    ///
    /// # Errors
    /// If this is no such set, or does not describe a message that was chosen.
    pub fn new(descriptors: &[u8], choices: &[String]) -> Result<Self, MessageTypesError> {
        let mut types = Self { pool: DescriptorPool::decode(descriptors)?, by_prefix: Vec::new() };
        for choice in choices {
            let (prefix, name) = choice.rsplit_once('=').unwrap_or(("", choice));
            let Some(message) = types.pool.get_message_by_name(name.trim()) else {
                let known: Vec<_> = types.names().take(10).collect();
                return Err(MessageTypesError::Unknown { name: name.to_owned(), known: known.join(", ") });
            };
            types.by_prefix.push((decode_text(prefix), message));
        }
        types.by_prefix.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        Ok(types)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names().next().is_none()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.pool.all_messages().filter(|message| !message.is_map_entry()).map(|message| message.full_name().to_owned())
    }

    pub(crate) fn of_key(&self, key: &[u8]) -> Option<&str> {
        let found = self.by_prefix.iter().find(|(prefix, _)| key.starts_with(prefix));
        found.map(|(_, message)| message.full_name())
    }

    /// The value as JSON, on several lines, and whether it has fields that the descriptor lacks.
    pub(crate) fn read(&self, value: &[u8], name: &str) -> Result<(String, bool), String> {
        let message = self
            .pool
            .get_message_by_name(name)
            .ok_or_else(|| format!("the descriptor set has no message type {name}"))?;
        let message = DynamicMessage::decode(message, value)
            .map_err(|error| format!("the value is not a valid {name}: {error}"))?;
        let mut json = serde_json::Serializer::pretty(Vec::new());
        // 64-bit integers stay numbers, because this JSON is only displayed and never parsed.
        let options = SerializeOptions::new().stringify_64_bit_integers(false);
        message.serialize_with_options(&mut json, &options).map_err(|error| error.to_string())?;
        let has_more = message.unknown_fields().next().is_some();
        Ok((String::from_utf8_lossy(&json.into_inner()).into_owned(), has_more))
    }
}
