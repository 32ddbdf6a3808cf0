//! The read-only HTTP admin endpoint: Prometheus metrics (`/metrics`) and health probes
//! (`/healthz`, `/readyz`, `/readyz/alarms`, `/readyz/clients`, `/readyz/copies`).

mod listener;
mod prometheus;
mod scrape;

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
pub use bellwether_telemetry::health::{Health, HealthIssue};
use listener::BoundedListener;
pub use prometheus::render;
pub use scrape::Scraper;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Content type of the Prometheus text exposition format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

const INDEX: &str = "\
This is the metrics port of a Bellwether broker.

/metrics         Prometheus metrics
/healthz         liveness probe
/readyz          readiness probe
/readyz/alarms   whether this broker is ready, and short of neither memory nor disk space
/readyz/clients  whether a load balancer should send new clients here
/readyz/copies   whether this broker's replicas have caught up

The web UI and the management API are on the port of --http-listen.
";

#[derive(Clone)]
struct HttpState {
    scraper: Arc<Scraper>,
    health: Arc<Health>,
}

/// Serves HTTP on `listener` until `shutdown`.
///
/// # Errors
/// The listener failed.
pub async fn serve(
    listener: TcpListener,
    scraper: Arc<Scraper>,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let routes = Router::new()
        .route("/", get(INDEX))
        .route("/metrics", get(metrics_page))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/readyz/alarms", get(readyz_alarms))
        .route("/readyz/clients", get(readyz_clients))
        .route("/readyz/copies", get(readyz_replicas))
        .layer(map_response(close_connection))
        .with_state(HttpState { scraper, health });
    // No graceful shutdown: a client that never finishes its request must not delay the stop.
    tokio::select! {
        served = axum::serve(BoundedListener::new(listener), routes) => served,
        () = shutdown.cancelled() => Ok(()),
    }
}

/// Closes the connection after one request, so the connection timeout is also a request timeout.
async fn close_connection(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

async fn metrics_page(State(admin): State<HttpState>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, TEXT_FORMAT)], admin.scraper.page().await)
}

/// Liveness probe. `503` means that the broker needs a restart or a new disk.
async fn healthz(State(admin): State<HttpState>) -> impl IntoResponse {
    probe_response(admin.health.permanent_issues())
}

/// Readiness probe: whether clients should be sent to this broker.
async fn readyz(State(admin): State<HttpState>) -> impl IntoResponse {
    let (status, mut text) = probe_response(admin.health.readiness_issues());
    if status == StatusCode::OK && admin.scraper.is_disk_full() {
        text.push_str("the disk is nearly full: consumers are served, publishes may be refused\n");
    }
    (status, text)
}

/// Resource probe: the broker is ready, and neither its memory nor its disk stops publishes.
async fn readyz_alarms(State(admin): State<HttpState>) -> impl IntoResponse {
    let alarm = if admin.scraper.is_disk_full() {
        "disk alarm: free space is below disk-free-min\n"
    } else if admin.scraper.is_memory_full() {
        "memory alarm: the broker has reached its memory-limit\n"
    } else {
        return probe_response(admin.health.readiness_issues());
    };
    (StatusCode::SERVICE_UNAVAILABLE, alarm.to_owned())
}

/// Load balancer probe: the broker is ready, and it is not degraded, drained or retired while most
/// brokers are better.
async fn readyz_clients(State(admin): State<HttpState>) -> impl IntoResponse {
    let issues = admin.health.readiness_issues();
    match admin.health.avoidance() {
        Some(reason) if issues.is_empty() => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
        Some(_) | None => probe_response(issues),
    }
}

/// Rolling-restart probe: the broker is ready and its replicas have been in sync since it started,
/// so the next broker may be restarted.
async fn readyz_replicas(State(admin): State<HttpState>) -> impl IntoResponse {
    probe_response(admin.health.issues())
}

fn probe_response(issues: Vec<HealthIssue>) -> (StatusCode, String) {
    if issues.is_empty() {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    let lines: String = issues.iter().map(|issue| format!("{issue}\n")).collect();
    (StatusCode::SERVICE_UNAVAILABLE, lines)
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::metrics::Metrics;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::config::TelemetryConfig;

    async fn ask(address: std::net::SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn starting_broker_is_healthy_but_not_ready_and_a_failed_disk_makes_it_unhealthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (metrics, health) = (Arc::new(Metrics::default()), Arc::new(Health::default()));
        let scraper = Arc::new(Scraper::new(metrics.clone(), &TelemetryConfig::default()));
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(serve(listener, scraper, health.clone(), shutdown.clone()));

        assert!(ask(address, "/").await.contains("/metrics"));
        assert!(ask(address, "/healthz").await.starts_with("HTTP/1.1 200"));
        let starting = ask(address, "/readyz").await;
        assert!(
            starting.starts_with("HTTP/1.1 503") && starting.contains("starting"),
            "{starting}"
        );

        health.clear(&HealthIssue::Starting);
        assert!(ask(address, "/readyz").await.starts_with("HTTP/1.1 200"));
        let behind = ask(address, "/readyz/copies").await;
        assert!(behind.starts_with("HTTP/1.1 503") && behind.contains("catching up"), "{behind}");
        health.clear(&HealthIssue::CatchingUp);
        assert!(ask(address, "/readyz/copies").await.starts_with("HTTP/1.1 200"));

        assert!(ask(address, "/readyz/clients").await.starts_with("HTTP/1.1 200"));
        health.set_avoidance(Some("drained".to_owned()));
        let avoided = ask(address, "/readyz/clients").await;
        assert!(avoided.starts_with("HTTP/1.1 503") && avoided.contains("drained"), "{avoided}");
        assert!(ask(address, "/readyz").await.starts_with("HTTP/1.1 200"));
        assert!(ask(address, "/readyz/copies").await.starts_with("HTTP/1.1 200"));

        health.raise(HealthIssue::StoreFailed("fdatasync: Input/output error".to_owned()));
        let dead = ask(address, "/healthz").await;
        assert!(dead.starts_with("HTTP/1.1 503") && dead.contains("Input/output error"), "{dead}");

        metrics.journal_syncs.add(7);
        assert!(ask(address, "/metrics").await.contains("\nbellwether_journal_syncs_total 7\n"));

        shutdown.cancel();
        server.await.unwrap().unwrap();
    }

    /// Unlimited idle connections could use up the broker's file descriptors, and the journal could
    /// not open its next segment.
    #[tokio::test]
    async fn idle_connections_are_bounded_and_do_not_block_probes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (metrics, health) = (Arc::new(Metrics::default()), Arc::new(Health::default()));
        let scraper = Arc::new(Scraper::new(metrics, &TelemetryConfig::default()));
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(serve(listener, scraper, health, shutdown.clone()));

        let mut silent = Vec::new();
        for _ in 0..=listener::CONNECTIONS_MAX {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.unwrap();
            silent.push(stream);
        }
        // The oldest connection was evicted. The newest can still finish its request.
        assert!(
            !matches!(silent[0].read(&mut [0]).await, Ok(1..)),
            "the oldest connection must be closed"
        );
        let mut last = silent.pop().unwrap();
        last.write_all(b"host: x\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        last.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert!(ask(address, "/healthz").await.starts_with("HTTP/1.1 200"));

        shutdown.cancel();
        server.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_does_not_end_is_cut_off_and_so_is_a_connection_that_is_kept_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (metrics, health) = (Arc::new(Metrics::default()), Arc::new(Health::default()));
        let scraper = Arc::new(Scraper::new(metrics, &TelemetryConfig::default()));
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(serve(listener, scraper, health, shutdown.clone()));

        let mut half = TcpStream::connect(address).await.unwrap();
        half.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n").await.unwrap();
        let mut kept = TcpStream::connect(address).await.unwrap();
        kept.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        kept.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("connection: close"), "{answer}");
        assert!(
            !matches!(half.read(&mut [0]).await, Ok(1..)),
            "an unfinished request must be closed without a response"
        );

        shutdown.cancel();
        server.await.unwrap().unwrap();
    }
}
