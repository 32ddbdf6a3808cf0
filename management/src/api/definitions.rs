//! `/api/definitions`: export and import in RabbitMQ's format.

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bellwether_client::admin::VirtualHostSummary;
use bellwether_client::{Client, VirtualHost};
use bellwether_definitions::{
    Cluster, Document, Error, Existing, Import, Login, export_cluster, export_virtual_host,
};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::Route;
use super::input::{Parameters, Segments};
use super::loss_log::LossLog;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::gateway::Tag;

/// One import at a time: a parsed file takes many times its size, and an import may change the
/// caller's permissions while it runs.
static IMPORTS: Semaphore = Semaphore::const_new(1);

/// Most notes of one import that are logged.
const NOTES_LOGGED_MAX: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    let (all, one) = ("/api/definitions", "/api/definitions/{vhost}");
    let exports = [
        Route::get(all, export, "Export all definitions, with password hashes"),
        Route::get(one, export, "Export the definitions of a virtual host"),
    ];
    let imports = [
        Route::post(all, import, "Import definitions"),
        Route::post(one, import, "Import definitions into a virtual host"),
    ];
    let exports = exports.map(|route| {
        route
            .query("download", json!("definitions.json"), "Offer the answer as a file of this name")
            .returns(example_document())
    });
    let imports = imports.map(|route| {
        route
            .query("report", json!(true), "Answer with the changes and with what was left out")
            .query("dry_run", json!(true), "Answer with that report, and change nothing")
            .query("basis", json!("5f0c"), "Import only if the dry run with this basis still holds")
            .body(example_document(), &[])
            .returns(example_report())
            .status(204, "Imported")
            .status(409, "The dry run is outdated, and nothing was imported")
    });
    exports.into_iter().chain(imports).collect()
}

async fn export(caller: Caller, path: Segments, query: Parameters) -> Result<Response, ApiError> {
    caller.require(Tag::Administrator)?;
    let document = match path.optional("vhost") {
        None => export_cluster(&caller).await?,
        Some(name) => {
            let missing = || ApiError::bad_request("vhost_not_found");
            export_virtual_host(&caller, &find_host(&caller, name).await?.ok_or_else(missing)?)
                .await?
        }
    };
    let mut response = Json(document).into_response();
    if let Some(name) = query.text("download") {
        let is_safe = |c: &char| c.is_ascii_alphanumeric() || "._-@".contains(*c);
        let name: String = name.chars().filter(is_safe).collect();
        let value = HeaderValue::try_from(format!("attachment; filename=\"{name}\""));
        response.headers_mut().insert(header::CONTENT_DISPOSITION, value.map_err(internal)?);
    }
    Ok(response)
}

/// As in RabbitMQ, users, permissions and policies that exist are overwritten.
async fn import(
    caller: Caller,
    path: Segments,
    query: Parameters,
    file: Bytes,
) -> Result<Response, ApiError> {
    caller.require(Tag::Administrator)?;
    let (dry_run, wants_report) = (query.flag("dry_run")?, query.flag("report")?);
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "not_found", "vhost_not_found");
    let into = match path.optional("vhost") {
        Some(name) => Some(find_host(&caller, name).await?.ok_or_else(missing)?.name),
        None => None,
    };
    let _only_import = IMPORTS.acquire().await.map_err(internal)?;
    let parsed = tokio::task::spawn_blocking(move || Document::parse(&file, into.as_ref()));
    let document = parsed.await.map_err(internal)??;
    let login = Login::Http(caller.identity().principal().clone());
    let plan = Import::plan(&caller, document, Existing::Replace, login).await?;
    if dry_run {
        return Ok(Json(plan.report().to_json(true)).into_response());
    }
    if query.text("basis").is_some_and(|basis| basis != plan.report().basis()) {
        let reason = "nothing was imported, because the cluster has changed since the preview";
        return Err(ApiError::new(StatusCode::CONFLICT, "conflict", reason));
    }
    // An import that stops partway may have set the policies.
    LossLog::of_import(plan.report().loss.clone()).write();
    let report = plan.apply(&caller).await?;
    // Most tools read no answer, so the log is where their users learn what was left out.
    for note in report.notes.iter().take(NOTES_LOGGED_MAX) {
        let (object, skipped) = (note.object.to_string(), note.skipped);
        tracing::warn!(
            object,
            skipped,
            note = note.text,
            "imported definitions differ from the file"
        );
    }
    Ok(match wants_report {
        true => Json(report.to_json(false)).into_response(),
        false => StatusCode::NO_CONTENT.into_response(),
    })
}

async fn find_host(caller: &Caller, name: &str) -> Result<Option<VirtualHostSummary>, ApiError> {
    Ok(caller.any_client().await?.find_virtual_host(&VirtualHost::new(name)?).await?)
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::internal(error.to_string())
}

impl Cluster for Caller {
    async fn client(&self, host: &VirtualHost) -> Result<Client, String> {
        Caller::client(self, host).await.map_err(|error| error.reason)
    }

    async fn passing_client(&self, host: &VirtualHost) -> Result<Client, String> {
        Caller::passing_client(self, host).await.map_err(|error| error.reason)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        match error {
            Error::Refused(reason) => ApiError::bad_request(reason),
            Error::Unreadable(reason) => ApiError::unavailable(reason),
            // Every other error status promises that nothing was changed (G11).
            Error::Incomplete { .. } => ApiError::outcome_unknown(error.to_string()),
        }
    }
}

fn example_document() -> Value {
    let sections = ["parameters", "policies", "queues", "exchanges", "bindings"];
    let mut document: Value = sections.into_iter().map(|name| (name, json!([]))).collect();
    document["rabbit_version"] = "4.2.0".into();
    document["queues"] =
        json!([{"name": "orders", "durable": true, "auto_delete": false, "arguments": {}}]);
    document
}

fn example_report() -> Value {
    json!({
        "dry_run": true,
        "changes": [{"action": "update", "kind": "policy", "vhost": "/", "name": "ttl", "detail": "priority"}],
        "unchanged": 12,
        "basis": "5f0c",
        "loss": {"destructive": true, "dropped_messages": 9, "destroyed_messages": 9, "deleted_queues": 0, "warnings": ["text"]},
        "notes": [{"kind": "shovel", "vhost": "/", "name": "log", "skipped": true, "text": "src-uri is missing"}],
    })
}
