//! How message bodies are shown: as text, as hex, and decoded if they are MessagePack or JSON.

use bellwether_client::DecodeError;
use serde_json::{Value, json};

use super::consume::hex;

/// The largest body that is decoded for display. A decoded value can take 32 times its size.
const DECODED_BYTES_MAX: usize = 1024 * 1024;

/// The body's value, if its content type is known and JSON can represent it. Other bodies are not
/// an error, because they are shown as they are.
pub(super) fn decoded(
    body: &[u8],
    decode: impl FnOnce() -> Result<Value, DecodeError>,
) -> Option<Value> {
    (body.len() <= DECODED_BYTES_MAX).then(decode)?.ok()
}

/// Adds `body` or `body_hex` to a message's JSON, and `body_decoded` for a typed body.
pub(super) fn add_to_json(
    message: &mut Value,
    body: &[u8],
    decode: impl FnOnce() -> Result<Value, DecodeError>,
) {
    // Hex-encode a body that is not UTF-8, because a JSON string would alter it.
    match std::str::from_utf8(body) {
        Ok(text) => message["body"] = json!(text),
        Err(_) => message["body_hex"] = json!(hex(body)),
    }
    if let Some(value) = decoded(body, decode) {
        message["body_decoded"] = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_body_is_shown_decoded_beside_its_bytes() {
        let mut message = json!({});
        add_to_json(&mut message, b"\x91\x07", || Ok(json!([7])));
        assert_eq!(message, json!({ "body_hex": "9107", "body_decoded": [7] }));
    }

    #[test]
    fn untyped_and_large_bodies_are_not_decoded() {
        let mut message = json!({});
        add_to_json(&mut message, b"7", || Err(DecodeError::ContentType(None)));
        assert_eq!(message, json!({ "body": "7" }));
        assert_eq!(decoded(&vec![0; DECODED_BYTES_MAX + 1], || unreachable!()), None);
    }
}
