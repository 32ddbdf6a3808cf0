//! Requests about accounts, virtual hosts and policy details.

use bellwether_protocol::client::{AccountRequest, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

pub(super) fn execute(_request: &AccountRequest) -> Result<Response, ErrorBody> {
    let text = "this broker does not serve requests about accounts and virtual hosts yet";
    Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
}
