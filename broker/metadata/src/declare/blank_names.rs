//! Blank names. A new user or virtual host must have a name that an operator can see and type.

use bellwether_protocol::error::{ErrorBody, ErrorCode};

/// Refuses a name of only spaces. What an older release has created with one stays usable.
pub(super) fn check_not_blank(kind: &str, name: &str) -> Result<(), ErrorBody> {
    if !name.trim().is_empty() {
        return Ok(());
    }
    let text = format!("the name of a new {kind} cannot consist only of spaces");
    Err(ErrorBody::not_done(ErrorCode::InvalidName, text))
}
