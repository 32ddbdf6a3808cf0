//! A web service that publishes each `POST /orders`, and answers once the order is confirmed. It has
//! a health route, and finishes its requests at Ctrl-C. `order_worker` handles the orders.
//!
//! `bellwether dev -- cargo run -p bellwether-client --example order_service`

use std::error::Error;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use bellwether_client::{Bytes, Client, ConnectionState, Counters, Message, Producer};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:8080").await?;
    run(Client::from_env().await?, listener, tokio::signal::ctrl_c()).await
}

pub async fn run(
    client: Client,
    listener: TcpListener,
    stop: impl Future + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    let mut events = client.events();
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            eprintln!("{event:?}");
        }
    });
    client.declare("orders").await?;
    let producer = client.producer().to_queue("orders").start().await?;
    let routes = Router::new()
        .route("/orders", post(order).with_state(producer))
        .route("/health", get(health).with_state(client.clone()));
    axum::serve(listener, routes).with_graceful_shutdown(async { drop(stop.await) }).await?;
    Ok(client.close().await?)
}

async fn order(
    State(producer): State<Producer>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<StatusCode, (StatusCode, String)> {
    let mut message = Message::new(body);
    // The caller's trace continues in the worker.
    if let Some(parent) = headers.get("traceparent").and_then(|value| value.to_str().ok()) {
        let traced = message.with_header("traceparent", parent);
        message = traced.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    }
    match producer.send_and_confirm(message).await {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(error) if error.is_worth_retrying() => {
            Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
        }
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

async fn health(State(client): State<Client>) -> (StatusCode, Json<Counters>) {
    let status = match client.state() {
        ConnectionState::Connected => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, Json(client.counters()))
}
