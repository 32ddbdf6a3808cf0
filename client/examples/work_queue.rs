//! Takes jobs from one queue and publishes their results to another, until Ctrl-C. A job is
//! acknowledged only after its result is confirmed, so that no failover loses one.
//!
//! `cargo run -p bellwether-client --example work_queue -- 127.0.0.1:7400 jobs results`

use bellwether_client::{Client, Verdict};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [brokers, jobs, results] = &arguments[..] else {
        return Err("usage: work_queue HOST:PORT,… JOBS RESULTS".into());
    };
    let client = Client::connect(brokers.split(',')).await?;
    client.declare(jobs).await?;
    client.declare(results).await?;
    let producer = client.producer().to_queue(results).start().await?;
    let consumer = client.consumer(jobs).start().await?;
    consumer
        .worker()
        // Each handler waits for a confirm, so run many at once.
        .concurrency(256)
        .until(tokio::signal::ctrl_c())
        .on_settle_error(|offset, error| eprintln!("job {offset} may come again: {error}"))
        .run(async |job| {
            let Some(result) = work(job.body()) else {
                eprintln!("rejecting job {}: it is not UTF-8", job.offset());
                return Verdict::Reject;
            };
            match producer.send_and_confirm(result).await {
                Ok(_) => Verdict::Ack,
                Err(error) => {
                    eprintln!("requeueing job {}: {error}", job.offset());
                    Verdict::Requeue
                }
            }
        })
        .await?;
    Ok(client.close().await?)
}

fn work(job: &[u8]) -> Option<String> {
    let job = std::str::from_utf8(job).ok()?;
    Some(job.chars().rev().collect())
}
