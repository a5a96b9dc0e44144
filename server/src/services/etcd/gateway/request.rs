//! Turns the JSON body of a request to the gateway into encoded gRPC messages.

use std::borrow::Cow;
use std::collections::BTreeSet;

use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor};
use serde::de::IgnoredAny;
use tonic::Status;

use crate::services::decoding::MessageSize;
use crate::services::etcd::too_many_entries_error;

/// The most messages in the body of one streaming request. All of them are decoded before the first is handled.
const MESSAGES_MAX: usize = 65_536;

/// Every way to write a line break in a JSON string.
const LINE_BREAKS: [&[u8]; 6] = [br"\n", br"\r", br"\u000a", br"\u000A", br"\u000d", br"\u000D"];

/// Whether a body is small enough to be parsed for a caller that is not authenticated. The estimate of its decoded size
/// counts bytes and list entries. The bytes alone are checked first, so that a large body is never scanned.
pub(super) fn is_allowed_unauthenticated(body: &[u8]) -> bool {
    let bytes = body.len();
    MessageSize { bytes, entries: 0 }.is_allowed_unauthenticated()
        && MessageSize { bytes, entries: list_entries(body) }.is_allowed_unauthenticated()
}

/// The messages in `body`: all of them if `method` accepts a stream, and otherwise the first, as in etcd.
///
/// One malformed message fails the whole request, so that no message is dropped silently. So does a message whose lists
/// have more than `entries_max` entries, which is not parsed.
pub(super) fn json_to_grpc_messages(
    method: &MethodDescriptor,
    body: &[u8],
    entries_max: usize,
) -> Result<Vec<Vec<u8>>, Status> {
    let input = method.input();
    // Every entry takes at least one byte, so a short text needs no count.
    let check_entries = |json: &[u8]| match json.len() > entries_max && list_entries(json) > entries_max {
        true => Err(too_many_entries_error(&format!("{}/{}", method.parent_service().full_name(), method.name()))),
        false => Ok(()),
    };
    // An empty body stands for a message without fields.
    let body = if body.trim_ascii().is_empty() { &b"{}"[..] } else { body };
    let body = unwrap_base64(&input, body);
    if !method.is_client_streaming() {
        check_entries(&body)?;
        return Ok(vec![encode(&input, &body).map_err(|error| Status::invalid_argument(error.to_string()))?]);
    }
    let mut values = serde_json::Deserializer::from_slice(&body).into_iter::<IgnoredAny>();
    let (mut messages, mut start) = (Vec::new(), 0);
    while let Some(value) = values.next() {
        if messages.len() == MESSAGES_MAX {
            let problem = format!("the body has more than {MESSAGES_MAX} messages: split it into several requests");
            return Err(Status::invalid_argument(problem));
        }
        let (number, end) = (messages.len() + 1, values.byte_offset());
        check_entries(&body[start..end])?;
        let message = value.and_then(|_| encode(&input, &body[start..end]));
        messages.push(message.map_err(|error| Status::invalid_argument(format!("message {number}: {error}")))?);
        start = end;
    }
    Ok(messages)
}

/// Counts the entries of all arrays in a JSON text. For malformed text, counts at least those before the error.
fn list_entries(mut json: &[u8]) -> usize {
    // `open` is the stack of unclosed values: true for an array, false for an object.
    let (mut open, mut entries, mut is_entry_next) = (Vec::new(), 0, false);
    while let Some((&byte, rest)) = json.trim_ascii_start().split_first() {
        json = rest;
        entries += usize::from(is_entry_next && byte != b']');
        match byte {
            b'[' | b'{' => open.push(byte == b'['),
            b']' | b'}' => drop(open.pop()),
            // Skip a string and its closing quote: brackets and commas in it do not count.
            b'"' => {
                while let Some(character) = first_character(json) {
                    json = &json[character.len()..];
                }
                json = json.get(1..).unwrap_or_default();
            }
            _ => {}
        }
        is_entry_next = matches!(byte, b'[' | b',') && open.last() == Some(&true);
    }
    entries
}

fn encode(descriptor: &MessageDescriptor, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut json = serde_json::Deserializer::from_slice(json);
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    Ok(DynamicMessage::deserialize_with_options(descriptor.clone(), &mut json, &options)?.encode_to_vec())
}

/// Removes line breaks from the values of `bytes` fields. `base64` and MIME encoders wrap their output, and etcd
/// accepts that. Text fields, such as passwords, keep their line breaks.
///
/// This works on the JSON text because a parsed tree could take a hundred times the memory of the body.
fn unwrap_base64<'a>(message: &MessageDescriptor, body: &'a [u8]) -> Cow<'a, [u8]> {
    if !body.contains(&b'\\') {
        return Cow::Borrowed(body);
    }
    let fields = bytes_fields(message);
    let mut unwrapped = Vec::with_capacity(body.len());
    let (mut rest, mut previous_string) = (body, &b""[..]);
    while let Some(quote) = rest.iter().position(|byte| *byte == b'"') {
        // A string that follows a colon is the value of the field that the previous string names.
        let is_base64 = rest[..quote].trim_ascii() == b":" && fields.contains(previous_string);
        let (opening, string) = rest.split_at(quote + 1);
        unwrapped.extend_from_slice(opening);
        let mut end = 0;
        while let Some(character) = first_character(&string[end..]) {
            if !(is_base64 && LINE_BREAKS.contains(&character)) {
                unwrapped.extend_from_slice(character);
            }
            end += character.len();
        }
        // The closing quote is missing if the body is truncated, which the parser reports.
        let after_quote = string.len().min(end + 1);
        unwrapped.extend_from_slice(&string[end..after_quote]);
        (previous_string, rest) = (&string[..end], &string[after_quote..]);
    }
    unwrapped.extend_from_slice(rest);
    Cow::Owned(unwrapped)
}

/// The next byte or escape sequence in the rest of a JSON string; `None` at the string's end.
fn first_character(string: &[u8]) -> Option<&[u8]> {
    let length = match string {
        [] | [b'"', ..] => return None,
        [b'\\', b'u', ..] => 6,
        [b'\\', ..] => 2,
        _ => 1,
    };
    Some(&string[..length.min(string.len())])
}

/// Both JSON names (`range_end` and `rangeEnd`) of every `bytes` field of `message` and of its nested messages.
fn bytes_fields(message: &MessageDescriptor) -> BTreeSet<Vec<u8>> {
    let (mut names, mut messages, mut next) = (BTreeSet::new(), vec![message.clone()], 0);
    while let Some(message) = messages.get(next).cloned() {
        for field in message.fields() {
            match field.kind() {
                Kind::Bytes => names.extend([field.name(), field.json_name()].map(|name| name.as_bytes().to_vec())),
                Kind::Message(nested) if !messages.contains(&nested) => messages.push(nested),
                _ => {}
            }
        }
        next += 1;
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::methods::ETCD_DESCRIPTORS;

    fn read(service: &str, method: &str, body: &str) -> Result<Vec<Vec<u8>>, String> {
        let service = ETCD_DESCRIPTORS.get_service_by_name(service).unwrap();
        let method = service.methods().find(|known| known.name() == method).unwrap();
        json_to_grpc_messages(&method, body.as_bytes(), 4).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn line_breaks_in_base64_are_ignored_at_any_depth() {
        let txn = |base64: &str| {
            let delete = format!(r#"{{"key" : "{base64}", "rangeEnd": "{base64}"}}"#);
            let body = r#"{"x":"\"\\","success":[{"request_txn":{"failure":[{"request_delete_range":"#;
            read("etcdserverpb.KV", "Txn", &format!("{body}{delete}}}]}}}}]}}")).unwrap()
        };
        for wrapped in [r"Zm9v\nYmE=\n", r"Zm\r\n9vYmE=", r"Zm9v\u000AYmE\u000d="] {
            assert_eq!(txn(wrapped), txn("Zm9vYmE="), "{wrapped}");
        }
    }

    #[test]
    fn only_the_entries_of_arrays_are_counted() {
        for (json, entries) in [
            (r#"{"a":1,"b":{"c":[ ],"d":[]}}"#, 0),
            (r#"{"a":[1, "x" ,{"b":2,"c":[[],{}]}],"d":3}"#, 5),
            (r#"{"a":"[1,2]\",[","b":["\\",",\u0022"]}"#, 2),
        ] {
            assert_eq!(list_entries(json.as_bytes()), entries, "{json}");
        }
    }

    #[test]
    fn array_entry_limit_applies_per_message() {
        let watch = |filters: &str| {
            let message = format!(r#"{{"create_request":{{"filters":[{filters}]}}}}"#);
            read("etcdserverpb.Watch", "Watch", &message.repeat(2)).map(|messages| messages.len())
        };
        assert_eq!(watch("0,0,0,0"), Ok(2));
        assert_eq!(watch("0,0,0,0,0").unwrap_err(), "etcdserver: request is too large");
    }

    #[test]
    fn line_breaks_in_text_are_kept() {
        let encoded = read("etcdserverpb.Auth", "UserAdd", r#"{"name":"a\nb","password":"c\nd"}"#).unwrap();
        assert_eq!(encoded, [b"\x0a\x03a\nb\x12\x03c\nd"]);
    }

    #[test]
    fn a_truncated_body_is_rejected() {
        let body = r#"{"key":"Zm9v\n\u000a"}"#;
        for end in 1..body.len() {
            assert!(read("etcdserverpb.KV", "Put", &body[..end]).is_err(), "{}", &body[..end]);
        }
    }

    #[test]
    fn a_streaming_body_is_read_whole_or_rejected() {
        let keep_alive = |body: &str| read("etcdserverpb.Lease", "LeaseKeepAlive", body);
        assert_eq!(keep_alive("{\"ID\":1}{\"ID\":2}\r\n {\"ID\":3}\n").unwrap(), [[8, 1], [8, 2], [8, 3]]);
        for malformed in [r#"{"ID":1} {"ID":"x"}"#, r#"{"ID":1} {"ID""#, r#"{"ID":1},{"ID":2}"#] {
            assert!(keep_alive(malformed).unwrap_err().starts_with("message 2: "), "{malformed}");
        }
        assert_eq!(keep_alive(&"{}".repeat(MESSAGES_MAX)).unwrap().len(), MESSAGES_MAX);
        assert!(keep_alive(&"{}".repeat(MESSAGES_MAX + 1)).unwrap_err().contains("more than 65536 messages"));
    }
}
