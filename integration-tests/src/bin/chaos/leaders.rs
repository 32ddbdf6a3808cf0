//! Polls each queue's leader for the HTML report.

use std::sync::Arc;
use std::time::Duration;

use bellwether_integration_tests::driver::{Driver, Reach};
use bellwether_integration_tests::recorder::Recorder;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without an answer within this time, the leader counts as unknown.
const ANSWER_WITHIN: Duration = Duration::from_millis(800);
/// The most leader changes kept. A report with more would be unreadable.
const LEADERSHIPS_MAX: usize = 20_000;

/// The time from which a queue was observed to have this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub from: Duration,
    pub queue: usize,
    pub leader: Option<u32>,
}

/// Polls until dropped.
pub struct Leaders {
    leaderships: Arc<Mutex<Vec<Leadership>>>,
    looking: JoinHandle<()>,
}

impl Leaders {
    pub fn watch(reach: Reach, queues: Vec<String>, recorder: Arc<Recorder>) -> Leaders {
        let leaderships = Arc::new(Mutex::new(Vec::new()));
        let looking = tokio::spawn(look(reach, queues, recorder, Arc::clone(&leaderships)));
        Leaders { leaderships, looking }
    }

    pub fn leaderships(&self) -> Vec<Leadership> {
        self.leaderships.lock().clone()
    }
}

impl Drop for Leaders {
    fn drop(&mut self) {
        self.looking.abort();
    }
}

async fn look(
    reach: Reach,
    queues: Vec<String>,
    recorder: Arc<Recorder>,
    leaderships: Arc<Mutex<Vec<Leadership>>>,
) {
    let driver = loop {
        match Driver::connect(&reach, "leaders").await {
            Ok(driver) => break driver,
            Err(error) => tracing::warn!(%error, "could not connect to poll the leaders"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut last: Vec<Option<Option<u32>>> = vec![None; queues.len()];
    loop {
        for (queue, name) in queues.iter().enumerate() {
            let from = recorder.elapsed();
            let seen = tokio::time::timeout(ANSWER_WITHIN, driver.describe(name)).await;
            let leader = seen.ok().and_then(Result::ok).and_then(|seen| seen.leader);
            let mut leaderships = leaderships.lock();
            if last[queue] != Some(leader) && leaderships.len() < LEADERSHIPS_MAX {
                last[queue] = Some(leader);
                leaderships.push(Leadership { from, queue, leader });
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
