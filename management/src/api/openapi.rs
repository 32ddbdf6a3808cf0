//! The OpenAPI 3.1 description, generated from the registered routes.

use axum::Json;
use serde_json::{Map, Value, json};

use super::all_routes;
use super::route::{QueryParameter, Route, RouteDoc};

/// The errors that any route can return.
const ERRORS: [(u16, &str); 6] = [
    (400, "The request is invalid, or conflicts with what exists"),
    (401, "The login failed, or the user lacks a tag or a permission"),
    (404, "The object or its virtual host does not exist"),
    (429, "Too many requests"),
    (503, "Not done, because the cluster cannot do it now"),
    (504, "The outcome is unknown: the request may have taken effect"),
];

pub(super) fn routes() -> Vec<Route> {
    let get = Route::get("/api/openapi.json", async || Json(description()), "This description");
    vec![get.returns(json!({ "openapi": "3.1.0", "paths": {} }))]
}

fn description() -> Value {
    let mut paths = json!({});
    for Route { doc, .. } in all_routes().into_iter().chain(session_routes()) {
        paths[doc.path][doc.method] = operation(&doc);
    }
    let error = json!({ "error": "not_found", "reason": "no queue 'orders' in vhost '/'" });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Bellwether management API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Compatible with RabbitMQ's management HTTP API. A value that is \
                            unknown is absent or null, never zero.",
        },
        "security": [{ "basic": [] }, { "bearer": [] }],
        "components": {
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic" },
                "bearer": { "type": "http", "scheme": "bearer", "bearerFormat": "JWT" },
            },
            "schemas": { "Error": schema(&error, false) },
        },
        "paths": paths,
    })
}

/// The web UI's login. `front` answers it before the router, so these handlers are never called.
fn session_routes() -> [Route; 3] {
    const PATH: &str = "/api/session";
    let session = json!({
        "name": "ada", "tags": ["management"], "permissions": [], "unrestricted": false,
        "principal": "ada", "csrf_token": "",
    });
    let login = "Start a cookie session; its requests need `csrf_token` in X-CSRF-Token";
    [
        Route::post(PATH, (), login)
            .body(json!({ "username": "ada", "password": "" }), &["username", "password"])
            .returns(session.clone()),
        Route::get(PATH, (), "The session of the cookie").returns(session),
        Route::delete(PATH, (), "End the session").done(),
    ]
}

fn operation(route: &RouteDoc) -> Value {
    let segments = || route.path.split('/').skip(2);
    let in_path = segments().filter_map(|segment| segment.strip_circumfix('{', '}'));
    let parameters = in_path.map(path_parameter).chain(route.query.iter().map(query_parameter));
    let id = segments().collect::<Vec<_>>().join("_").replace('{', "by_").replace('}', "");
    let mut operation = json!({
        "operationId": format!("{}_{}", route.method, id.replace(['-', '.'], "_")),
        "summary": route.summary,
        "tags": [segments().next()],
        "parameters": parameters.collect::<Vec<_>>(),
        "responses": responses(route),
    });
    if let Some((example, required)) = &route.body {
        let mut schema = schema(example, false);
        if !required.is_empty() {
            schema["required"] = json!(required);
        }
        let content = json!({ "application/json": { "schema": schema, "example": example } });
        operation["requestBody"] = json!({ "required": !required.is_empty(), "content": content });
    }
    operation
}

fn path_parameter(name: &str) -> Value {
    let schema = json!({ "type": "string", "minLength": 1 });
    let mut parameter = json!({ "name": name, "in": "path", "required": true, "schema": schema });
    if name == "vhost" {
        parameter["description"] = json!("The virtual host. In a URL, `/` is written `%2F`.");
        parameter["example"] = json!("/");
    }
    parameter
}

fn query_parameter(QueryParameter { name, example, description }: &QueryParameter) -> Value {
    json!({
        "name": name,
        "in": "query",
        "description": description,
        "schema": schema(example, false),
        "example": example,
    })
}

fn responses(route: &RouteDoc) -> Value {
    let mut responses = json!({});
    for (code, meaning) in ERRORS.iter().chain(&route.statuses) {
        let mut response = json!({ "description": meaning });
        if *code >= 400 {
            let schema = json!({ "$ref": "#/components/schemas/Error" });
            response["content"] = json!({ "application/json": { "schema": schema } });
        }
        responses[code.to_string()] = response;
    }
    let mut shapes: Vec<Value> = route.returns.iter().map(|one| schema(one, true)).collect();
    if let Some(example) = route.returns.first() {
        let schema = if shapes.len() == 1 { shapes.remove(0) } else { json!({ "anyOf": shapes }) };
        let content = json!({ "application/json": { "schema": schema, "example": example } });
        responses["200"] = json!({ "description": "Success", "content": content });
    }
    responses
}

/// The JSON schema of an example. With `nullable`, every field may also be null.
fn schema(example: &Value, nullable: bool) -> Value {
    match example {
        Value::Null => json!({}),
        Value::Bool(_) => json!({ "type": "boolean" }),
        Value::Number(number) if number.is_f64() => json!({ "type": "number" }),
        Value::Number(_) => json!({ "type": "integer" }),
        Value::String(_) => json!({ "type": "string" }),
        Value::Array(items) => {
            let items = schema(items.first().unwrap_or(&Value::Null), nullable);
            json!({ "type": "array", "items": items })
        }
        Value::Object(fields) => {
            let property = |(name, example): (&String, &Value)| {
                let mut schema = schema(example, nullable);
                if let Some(kind) = schema.get_mut("type").filter(|_| nullable) {
                    *kind = json!([kind.take(), "null"]);
                }
                (name.clone(), schema)
            };
            let properties: Map<String, Value> = fields.iter().map(property).collect();
            json!({ "type": "object", "properties": properties })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_route_has_its_own_id_and_documents_its_answer() {
        let description = description();
        let paths = description["paths"].as_object().unwrap();
        let operations = paths.values().flat_map(|path| path.as_object().unwrap().values());
        let ids: BTreeSet<_> = operations.map(|one| one["operationId"].to_string()).collect();
        let routes: Vec<Route> = all_routes().into_iter().chain(session_routes()).collect();
        assert_eq!(ids.len(), routes.len());
        for RouteDoc { method, path, returns, statuses, .. } in routes.iter().map(|one| &one.doc) {
            assert!(returns.len() + statuses.len() > 0, "{method} {path} documents no answer");
        }
    }

    #[test]
    fn schema_follows_the_example() {
        let expected = json!({
            "type": "array",
            "items": { "type": "object", "properties": {
                "count": { "type": ["integer", "null"] },
                "rate": { "type": ["number", "null"] },
                "any": {},
            } },
        });
        assert_eq!(schema(&json!([{ "count": 1, "rate": 0.5, "any": null }]), true), expected);
    }
}
