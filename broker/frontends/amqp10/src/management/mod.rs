//! Management over AMQP: HTTP-like requests with which RabbitMQ's clients declare their topology.
//! Each runs as the equivalent 0-9-1 method, so the rules and the permissions are the same.

mod bindings;
mod exchanges;
mod queues;
mod request;
mod response;

use bytes::Bytes;

pub(super) use self::request::Request;
use self::request::name;
use self::response::{Answer, Response};
use bellwether_frontends_common::topology::Client;

/// Executes a request, and returns the encoded response.
pub(super) async fn execute(client: Client, request: Request) -> Bytes {
    let (Ok(response) | Err(response)) = dispatch(&client, &request).await;
    response.encode(request.id)
}

async fn dispatch(client: &Client, request: &Request) -> Answer {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let segments: Vec<&str> = path.trim_start_matches('/').splitn(4, '/').collect();
    match (request.method.as_str(), &segments[..]) {
        ("GET", ["queues", queue]) => queues::get(client, name(queue)?).await,
        ("PUT", ["queues", queue]) => {
            queues::declare(client, name(queue)?, request.fields()?).await
        }
        ("DELETE", ["queues", queue]) => queues::delete(client, name(queue)?).await,
        ("DELETE", ["queues", queue, "messages"]) => queues::purge(client, name(queue)?).await,
        ("PUT", ["exchanges", exchange]) => {
            exchanges::declare(client, name(exchange)?, request.fields()?).await
        }
        ("DELETE", ["exchanges", exchange]) => exchanges::delete(client, name(exchange)?).await,
        ("GET", ["bindings"]) => bindings::list(client, query),
        ("POST", ["bindings"]) => bindings::bind(client, request.fields()?).await,
        ("DELETE", ["bindings", binding]) => bindings::unbind(client, binding).await,
        ("PUT", ["auth", "tokens"]) => Err(Response::bad_request("the body must be the token")),
        (method, _) => Err(Response::bad_request(format!("unknown request {method} {path}"))),
    }
}
