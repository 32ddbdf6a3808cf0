//! RabbitMQ's management HTTP API, and the list of all routes.

mod openapi;
mod route;

use axum::Router;

pub(crate) use route::Route;

/// Every route under `/api`, except the web UI's login, which `front` handles.
fn all_routes() -> Vec<Route> {
    let groups = [openapi::routes()];
    groups.into_iter().flatten().collect()
}

pub(crate) fn router() -> Router {
    let add = |router: Router, route: Route| router.route(route.doc.path, route.handler);
    all_routes().into_iter().fold(Router::new(), add)
}
