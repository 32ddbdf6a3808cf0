//! Partitioned streams: listing, describing, declaring and deleting them.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use bellwether_client::StreamOptions;
use serde::Deserialize;
use serde_json::json;

use super::parse;
use crate::Caller;
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, Status, scope};
use crate::error::ApiError;
use crate::operations::partitions::{Overview, outline};

const ALL: &str = "/api/bellwether/partitioned-streams";
const OF_HOST: &str = "/api/bellwether/partitioned-streams/{vhost}";
const ONE: &str = "/api/bellwether/partitioned-streams/{vhost}/{name}";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Declaration {
    partitions: u16,
    max_age_seconds: Option<u64>,
    max_bytes: Option<u64>,
    replicas: Option<u8>,
}

pub(super) fn routes() -> Vec<Route> {
    let listed = json!([{
        "vhost": "/", "name": "invoices", "missing_partitions": 0,
        "partitions": [{ "stream": "invoices-0", "routing_key": "0" }],
    }]);
    let described = json!({
        "vhost": "/", "name": "invoices", "missing_partitions": 0, "messages": 7, "bytes": 700,
        "partitions": [{ "stream": "invoices-0", "routing_key": "0", "messages": 7, "bytes": 700 }],
        "groups": [{ "name": "billing", "lag": 2, "members": 1 }],
    });
    let body = json!({ "partitions": 3, "max_age_seconds": 60, "max_bytes": 9000, "replicas": 3 });
    vec![
        Route::get(ALL, list, "List the partitioned streams").returns(listed.clone()),
        Route::get(OF_HOST, list, "List a virtual host's partitioned streams").returns(listed),
        Route::get(ONE, show, "Describe a partitioned stream and its groups").returns(described),
        Route::put(ONE, declare, "Declare a partitioned stream").body(body, &["partitions"]).done(),
        Route::delete(ONE, delete, "Delete a partitioned stream with all partitions").done(),
    ]
}

async fn list(caller: Caller, path: Segments) -> Answer {
    let mut rows = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        for stream in caller.client(&host).await?.partitioned_streams().await? {
            let mut row = outline(&stream);
            row["vhost"] = host.as_str().into();
            rows.push(row);
        }
    }
    Ok(Json(rows.into()))
}

async fn show(caller: Caller, path: Segments) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let stream =
        client.partitioned_stream(path.get("name")).await?.ok_or_else(ApiError::not_found)?;
    let mut value = Overview::gather(&client, stream).await.to_json();
    value["vhost"] = path.get("vhost").into();
    Ok(Json(value))
}

async fn declare(caller: Caller, path: Segments, body: Fields) -> Status {
    let Declaration { partitions, max_age_seconds, max_bytes, replicas } = parse(&body)?;
    let mut options = StreamOptions::default();
    if let Some(seconds) = max_age_seconds {
        options = options.max_age(Duration::from_secs(seconds));
    }
    if let Some(bytes) = max_bytes {
        options = options.max_bytes(bytes);
    }
    if let Some(replicas) = replicas {
        options = options.replicas(replicas);
    }
    let client = scope::client(&caller, &path).await?;
    client.declare_partitioned_stream(path.get("name"), partitions, options).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(caller: Caller, path: Segments) -> Status {
    scope::client(&caller, &path).await?.delete_partitioned_stream(path.get("name")).await?;
    Ok(StatusCode::NO_CONTENT)
}
