//! What the caller may do with a name. The UI uses it to hide actions; the broker enforces it.

use axum::Json;
use bellwether_client::VirtualHost;
use bellwether_coordinator::users::Pattern;
use serde_json::json;

use crate::api::input::Segments;
use crate::api::{Answer, Route};
use crate::gateway::Identity;
use crate::{ApiError, Caller};

pub(super) fn routes() -> Vec<Route> {
    let summary = "Show the caller's permissions on a queue or exchange name";
    vec![
        Route::get("/api/bellwether/access/{vhost}/{name}", show, summary)
            .returns(json!({ "configure": false, "write": true, "read": true })),
    ]
}

async fn show(caller: Caller, path: Segments) -> Answer {
    let [configure, write, read] =
        access(caller.identity(), &VirtualHost::new(path.get("vhost"))?, path.get("name"))?;
    Ok(Json(json!({ "configure": configure, "write": write, "read": read })))
}

fn access(user: &Identity, host: &VirtualHost, name: &str) -> Result<[bool; 3], ApiError> {
    match user.permissions.iter().find(|(own, _)| own == host) {
        Some((_, may)) if !user.unrestricted => Ok([
            permits(&may.configure, name)?,
            permits(&may.write, name)?,
            permits(&may.read, name)?,
        ]),
        _ => Ok([user.unrestricted; 3]),
    }
}

fn permits(pattern: &str, name: &str) -> Result<bool, ApiError> {
    let pattern = Pattern::new(pattern).map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(pattern.permits(name))
}
