//! The management trial: how fast the HTTP API lists a page of many queues, and what an open web UI
//! costs the brokers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_bench::summary::median;

use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::{http, users};
use clap::Args;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::{many_queues, throughput};

const USER: &str = "operator";
const PASSWORD: &str = "only-for-the-trial";
const SETTLE_TIMEOUT: Duration = Duration::from_mins(5);
/// As in `management/ui/js/core/poller.js`. It outlasts the brokers' cache of statistics.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long CPU time is measured without load, with and without the UI.
const IDLE_TIME: Duration = Duration::from_secs(30);

const PAGES: [&str; 4] = [
    "/api/queues?page=1&page_size=100",
    "/api/queues?page=50&page_size=100&sort=messages&sort_reverse=true",
    "/api/queues/%2F?page=1&page_size=100&name=q0",
    "/api/queues/%2F?page=1&page_size=100&use_regex=true&name=%5Eq.%2A7%24",
];

/// What the overview, the UI's most expensive page, loads.
const OVERVIEW: [&str; 3] = [
    "/api/overview?lengths_age=600&lengths_incr=5&msg_rates_age=600&msg_rates_incr=5",
    "/api/queues?page=1&page_size=20&sort=messages_ready&sort_reverse=true",
    "/api/bellwether/issues",
];

#[derive(Debug, Args)]
pub struct Options {
    /// Number of queues, with three replicas each
    #[arg(long, default_value_t = 10_000)]
    queues: u32,
    /// Pairs of throughput measurements, one with and one without the UI
    #[arg(long, default_value_t = 10)]
    rounds: u32,
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    prepare(&cluster, options.queues).await?;
    let api = cluster.broker(1).http_address();
    let pages = time_pages(&api).await?;
    let slowest = pages.iter().copied().max().unwrap_or_default();
    println!("the slowest page took {slowest:?}");

    let idle = cpu_percent(&mut cluster).await?;
    let polled = with_ui(&api, cpu_percent(&mut cluster)).await?;
    let ratios = throughput_ratios(&cluster, &api, options.rounds).await?;
    let report = json!({
        "trial": "management",
        "queues": options.queues,
        "page_median_ms": median(pages.iter().map(|page| page.as_millis() as f64)),
        "page_worst_ms": slowest.as_millis() as u64,
        "ui_percent_of_one_core": polled - idle,
        "throughput_with_ui_median": median(ratios.iter().copied()),
        "throughput_with_ui": ratios,
        "ok": true,
    });
    println!("{report}");
    Ok(true)
}

async fn prepare(cluster: &Cluster, queues: u32) -> Result<()> {
    let driver = cluster.driver().await?;
    let add = ["add", USER, "--tag", "administrator", "--zookeeper", &cluster.zookeeper()];
    users::user(&add, Some(PASSWORD)).await?;
    many_queues::declare(&driver, queues).await?;
    eventually("every queue to be fully replicated", SETTLE_TIMEOUT, async || {
        let status = driver.client().cluster_status().await?;
        ensure!(status.queues_under_replicated == 0, "{status:?}");
        Ok(())
    })
    .await
}

/// The time of each page, twice. Every request has to gather new statistics.
async fn time_pages(api: &str) -> Result<Vec<Duration>> {
    // The first request of a user derives its password's keys.
    get(api, "/api/whoami").await?;
    let mut times = Vec::new();
    for path in PAGES.iter().chain(&PAGES) {
        tokio::time::sleep(POLL_INTERVAL).await;
        let began = Instant::now();
        let page = get(api, path).await?;
        times.push(began.elapsed());
        let page: Value = serde_json::from_str(&page)?;
        let items = page["items"].as_array().map_or(&[][..], Vec::as_slice);
        let are_known = items.iter().all(|queue| queue["messages"].is_u64());
        ensure!(!items.is_empty() && are_known, "{path} lacks queues or their counts");
    }
    Ok(times)
}

/// The CPU time of all brokers during [`IDLE_TIME`], in percent of one core.
async fn cpu_percent(cluster: &mut Cluster) -> Result<f64> {
    let mut used = || cluster.brokers().iter().map(Broker::cpu_time).sum::<Result<Duration>>();
    let before = used()?;
    tokio::time::sleep(IDLE_TIME).await;
    Ok(100.0 * (used()? - before).as_secs_f64() / IDLE_TIME.as_secs_f64())
}

/// Throughput with the UI relative to without. The order alternates, so that a drift cancels out.
async fn throughput_ratios(cluster: &Cluster, api: &str, rounds: u32) -> Result<Vec<f64>> {
    let rate =
        async || Ok(throughput::measure(cluster, throughput::PROBE, 5).await?.confirmed_per_second);
    // Warm up.
    rate().await?;
    let mut ratios = Vec::new();
    for round in 0..rounds {
        let (closed, open) = (rate(), rate());
        let (closed, open) = match round % 2 {
            0 => (closed.await?, with_ui(api, open).await?),
            _ => {
                let open = with_ui(api, open).await?;
                (closed.await?, open)
            }
        };
        println!("{closed:8.0} messages a second without the UI, {open:8.0} with it");
        ratios.push((open / closed * 1_000.0).round() / 1_000.0);
    }
    Ok(ratios)
}

/// Runs `work` while the requests of an open overview page repeat.
async fn with_ui<T>(api: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let poll = async {
        loop {
            try_join_all(OVERVIEW.map(|path| get(api, path))).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        done = work => done,
        failed = poll => failed,
    }
}

async fn get(api: &str, path: &str) -> Result<String> {
    let (status, body) = http::get_as(api, path, USER, PASSWORD).await?;
    ensure!(status == 200, "{path} answered {status}: {body}");
    Ok(body)
}
