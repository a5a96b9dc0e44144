//! Tells before the first write whether a put fits into a request. An error names the limit that is exceeded.

use d_engine_proto::limits;

/// An upper bound for what the encoding adds to an operation.
pub const OPERATION_OVERHEAD_BYTES: u64 = 32;
/// An upper bound for what the encoding adds to a request.
pub const REQUEST_OVERHEAD_BYTES: u64 = 48;

/// Checks a put in a request whose operations, including that put, take `operations_bytes`.
pub fn check_put(key: &[u8], value: &[u8], operations_bytes: u64) -> Result<(), String> {
    let excess = (operations_bytes + REQUEST_OVERHEAD_BYTES).saturating_sub(limits::REQUEST_BYTES_MAX);
    check_key(key)?;
    match excess {
        0 => Ok(()),
        _ => Err(format!(
            "the value has {} bytes, which is {excess} too many for a request of {} bytes (request_bytes_max)",
            value.len(),
            limits::REQUEST_BYTES_MAX
        )),
    }
}

/// Checks that a key can exist.
pub fn check_key(key: &[u8]) -> Result<(), String> {
    match key.len() as u64 {
        0 => Err("the key is empty".to_owned()),
        bytes if bytes > limits::KEY_BYTES_MAX => {
            Err(format!("the key has {bytes} bytes, but the limit is {} (key_bytes_max)", limits::KEY_BYTES_MAX))
        }
        _ => Ok(()),
    }
}
