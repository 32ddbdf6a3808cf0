//! Route registration. A [`Route`] holds a handler together with its documentation, and both the
//! router and the OpenAPI description are built from the same list, so neither can miss a route.

use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};
use serde_json::Value;

/// One method on one path.
pub(crate) struct Route {
    pub(super) handler: MethodRouter,
    pub(super) doc: RouteDoc,
}

/// What the OpenAPI description says about a route. Schemas are inferred from the examples.
pub(super) struct RouteDoc {
    /// In lower case.
    pub method: &'static str,
    pub path: &'static str,
    pub summary: &'static str,
    pub query: Vec<QueryParameter>,
    /// An example of the request body, and its required fields.
    pub body: Option<(Value, &'static [&'static str])>,
    /// Examples of the body of a 200 response, one for each shape that it can have.
    pub returns: Vec<Value>,
    /// Other status codes, with their meanings.
    pub statuses: Vec<(u16, &'static str)>,
}

pub(super) struct QueryParameter {
    pub name: &'static str,
    pub example: Value,
    pub description: &'static str,
}

macro_rules! methods {
    ($($method:ident = $filter:ident),*) => {$(
        pub fn $method<H, T>(path: &'static str, handler: H, summary: &'static str) -> Route
        where
            H: Handler<T, ()>,
            T: 'static,
        {
            Route::new(stringify!($method), path, on(MethodFilter::$filter, handler), summary)
        }
    )*};
}

impl Route {
    methods!(get = GET, put = PUT, post = POST, delete = DELETE);

    fn new(
        method: &'static str,
        path: &'static str,
        handler: MethodRouter,
        summary: &'static str,
    ) -> Route {
        let (query, returns, statuses) = Default::default();
        let doc = RouteDoc { method, path, summary, query, body: None, returns, statuses };
        Route { handler, doc }
    }

    /// Documents an optional query parameter.
    pub fn query(mut self, name: &'static str, example: Value, description: &'static str) -> Route {
        self.doc.query.push(QueryParameter { name, example, description });
        self
    }

    /// Documents the JSON request body.
    pub fn body(mut self, example: Value, required: &'static [&'static str]) -> Route {
        self.doc.body = Some((example, required));
        self
    }

    /// Documents the JSON body of a 200 response. A further call adds an alternative shape.
    pub fn returns(mut self, example: Value) -> Route {
        self.doc.returns.push(example);
        self
    }

    /// Documents the answers of a `PUT`.
    pub(super) fn creates(self) -> Route {
        self.status(201, "Created").status(204, "It existed, and is now as requested")
    }

    /// Documents the answer of a request that returns nothing.
    pub(super) fn done(self) -> Route {
        self.status(204, "Done")
    }

    /// Documents a status code. The errors that any route can return need no call.
    pub fn status(mut self, code: u16, meaning: &'static str) -> Route {
        self.doc.statuses.push((code, meaning));
        self
    }
}
