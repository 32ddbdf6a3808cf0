//! The request-reply workload: sequential requests whose deadlines are often shorter than a fault.

use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_client::Outcome as Answer;
use rand::RngExt;
use tokio::time::timeout;

use super::Runner;
use crate::checker::{DEADLINE_SLACK, Outcome};
use crate::load::pace::Pace;
use crate::stamp;

const DEADLINES_MS: std::ops::RangeInclusive<u64> = 200..=5_000;

impl Runner {
    pub(super) async fn run_requests(mut self, queue: usize, per_second: u32) -> Result<()> {
        let (name, queue) = self.queues[queue].clone();
        let asker = self.recorder.transient_producer(&[queue]);
        let mut pace = Pace::new(per_second);
        while !self.stop.is_cancelled() {
            pace.next().await;
            let deadline = Duration::from_millis(self.random.random_range(DEADLINES_MS));
            let (asked, began) = (self.recorder.publish(asker), Instant::now());
            let body = stamp::body(asked, stamp::BYTES_MIN);
            let request = self.driver.client().request(&name, body, deadline);
            // A request that beats this timeout is not late. If the clock disagrees, this process
            // stalled.
            let Ok(ended) = timeout(deadline + DEADLINE_SLACK, request).await else {
                self.recorder.request_pending(asked, began.elapsed(), deadline);
                self.recorder.published(asked, Outcome::Unknown, "no reply or error");
                continue;
            };
            match ended {
                Ok(reply) => {
                    self.recorder.replied(asked, stamp::read(reply.body()));
                    self.recorder.published(asked, Outcome::Done, "replied");
                }
                Err(error) => {
                    let outcome = match error.outcome() {
                        Answer::NotDone => Outcome::NotDone,
                        Answer::Unknown => Outcome::Unknown,
                    };
                    self.recorder.published(asked, outcome, &error.to_string());
                }
            }
        }
        Ok(())
    }
}
