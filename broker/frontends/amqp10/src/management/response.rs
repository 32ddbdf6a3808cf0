//! Management responses: the subject is an HTTP status, and the body of a refusal is its reason.

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_amqp10::message::{Body, Message, Metadata};
use bellwether_amqp10::{Map, Value};
use bytes::Bytes;

/// A success or a refusal. The client gets either in the same way.
pub(super) type Answer = Result<Response, Response>;

pub(super) struct Response {
    status: u16,
    body: Value,
}

impl Response {
    pub const NO_CONTENT: Response = Response { status: 204, body: Value::Null };

    pub fn ok(body: Value) -> Response {
        Response { status: 200, body }
    }

    pub fn created(body: Value) -> Response {
        Response { status: 201, body }
    }

    pub fn bad_request(reason: impl Into<String>) -> Response {
        Response { status: 400, body: Value::string(reason) }
    }

    pub fn encode(self, request_id: Option<Value>) -> Bytes {
        let application_properties = Map::of_strings([("http:response", Value::string("1.1"))]);
        let mut metadata = Metadata { application_properties, ..Metadata::default() };
        metadata.properties.subject = Some(self.status.to_string());
        metadata.properties.correlation_id = request_id;
        Message { metadata, body: Body::with_long_booleans(&self.body) }.encode()
    }
}

impl From<Exception> for Response {
    fn from(exception: Exception) -> Response {
        let status = match exception.code {
            ReplyCode::AccessRefused | ReplyCode::NotAllowed => 403,
            ReplyCode::NotFound => 404,
            ReplyCode::PreconditionFailed => 409,
            // The outcome may be unknown, so this must not look like a refusal (G11).
            ReplyCode::InternalError | ReplyCode::ConnectionForced | ReplyCode::ResourceError => {
                503
            }
            _ => 400,
        };
        Response { status, body: Value::String(exception.text) }
    }
}
