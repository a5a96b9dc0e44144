//! The hand-written protobuf readers do not panic, and those for requests read what prost reads.
#![no_main]

use bytes::Bytes;
use d_engine_proto::fields::Fields;
use d_engine_proto::{answers, puts, v1};
use d_engine_server::services::fuzzing::fast_decode_operation;
use prost::Message;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let message = Bytes::copy_from_slice(bytes);
    Fields::of(&message).for_each(drop);
    if let Some(operation) = fast_decode_operation(&message) {
        assert_eq!(v1::Operation::decode(bytes), Ok(operation));
    }
    if let Some(put) = puts::command(&message) {
        let command = v1::Command::decode(bytes).expect("prost reads it too");
        let Some(v1::command::Command::Put(request)) = command.command else { panic!("no put: {command:?}") };
        assert_eq!((&request.key[..], &request.value[..], command.author), (put.key, put.value, put.author));
    }
    if let Some(revision) = puts::reply(&message) {
        assert_eq!(v1::CommandReply::decode(bytes).expect("prost reads it too").revision, revision);
    }
    // It skips fields of an unexpected type, and takes the last of two parts where prost merges them.
    let _ = answers::range_response(&mut v1::RangeResponse::default(), &message, &message);
});
