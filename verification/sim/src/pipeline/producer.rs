//! Feeds jobs to a pipeline's first queue. It resends each batch until that is confirmed.

use std::sync::Arc;

use bellwether_protocol::ids::Seq;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish, ShardInput};

use super::forwarder::Outcomes;
use super::job::encode;
use super::stage::Stage;
use crate::process::QUEUE;
use crate::random::Random;

const JOBS_PER_BATCH: u64 = 4;
/// The rounds between a confirm and the next batch, on average.
const PAUSE_ROUNDS: u64 = 20;
const RESEND_AFTER_US: u64 = 100_000;

#[derive(Default)]
pub(super) struct Producer {
    /// The jobs from 1 to this one are confirmed. A job's id is also its sequence number.
    confirmed: u64,
    /// Set while a batch is unconfirmed.
    send_at_us: Option<u64>,
    is_stopped: bool,
    outcomes: Arc<Outcomes>,
}

impl Producer {
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Starts no further batch.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    pub fn is_idle(&self) -> bool {
        self.send_at_us.is_none()
    }

    pub fn turn(&mut self, random: &mut Random, now_us: u64, stage: &mut Stage) {
        for (token, result) in self.outcomes.take() {
            if token == self.confirmed && result.is_ok() {
                self.confirmed += JOBS_PER_BATCH;
                self.send_at_us = None;
            }
        }
        if self.is_idle() && !self.is_stopped && random.one_in(PAUSE_ROUNDS) {
            self.send_at_us = Some(now_us);
        }
        if self.send_at_us.is_none_or(|at_us| now_us < at_us) {
            return;
        }
        self.send_at_us = Some(now_us + RESEND_AFTER_US);
        let Some(leader) = stage.leading_process() else { return };
        let first = self.confirmed + 1;
        let publish = QueuePublish {
            queue: QUEUE,
            token: self.confirmed,
            origin: Arc::clone(&self.outcomes) as Arc<dyn PublishOrigin>,
            producer: Some(ProducerName::new("jobs").expect("the name is valid")),
            previous: Seq(self.confirmed),
            chained: false,
            first: Seq(first),
            resent: false,
            may_be_rerouted: false,
            created_at: stage.now_of(leader),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("q").expect("the key is valid"),
            messages: encode(first..first + JOBS_PER_BATCH, 0),
            sender: None,
            ids: None,
        };
        stage.post(leader, ShardInput::Publish(vec![publish]));
    }
}
