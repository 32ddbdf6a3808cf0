//! RabbitMQ features that Bellwether lacks. Tools list them as a matter of course, so the lists
//! exist and are empty. Creating one is refused, with what to do instead.

use serde_json::json;

use super::input::Segments;
use super::listing::Listing;
use super::{Route, Written, scope};
use crate::{ApiError, Caller};

const LISTS: [&str; 11] = [
    "/api/global-parameters",
    "/api/operator-policies",
    "/api/operator-policies/{vhost}",
    "/api/vhost-limits",
    "/api/vhost-limits/{vhost}",
    "/api/user-limits",
    "/api/user-limits/{name}",
    "/api/feature-flags",
    "/api/deprecated-features",
    "/api/deprecated-features/used",
    "/api/extensions",
];

/// The paths of single objects, and why none can be created.
const OBJECTS: [(&str, &str); 4] = [
    ("/api/global-parameters/{name}", "global parameters are not supported"),
    ("/api/operator-policies/{vhost}/{name}", "operator policies are not supported; use a policy"),
    (
        "/api/vhost-limits/{vhost}/{name}",
        "limits on one virtual host are not supported; use the cluster's quotas",
    ),
    (
        "/api/user-limits/{name}/{limit}",
        "limits on one user are not supported; use the brokers' connection limits",
    ),
];

pub(super) fn routes() -> Vec<Route> {
    let lists = LISTS.map(|path| Route::get(path, empty, "Always empty").returns(json!([])));
    let objects = OBJECTS.into_iter().flat_map(|(path, reason)| {
        let summary = "Not supported";
        [
            refusal(path, reason),
            Route::get(path, async || ApiError::not_found(), summary).status(404, "Always"),
            Route::delete(path, async || ApiError::not_found(), summary).status(404, "Always"),
        ]
    });
    let others = [refusal("/api/feature-flags/{name}/enable", "there are no feature flags")];
    lists.into_iter().chain(objects).chain(others).collect()
}

fn refusal(path: &'static str, reason: &'static str) -> Route {
    let refuse = move || async move { ApiError::bad_request(reason) };
    Route::put(path, refuse, "Not supported").status(400, reason)
}

async fn empty(caller: Caller, path: Segments, listing: Listing) -> Written {
    scope::optional_host(&caller, &path).await?;
    listing.all([])
}
