//! The scenario's background workloads, including the queue that is deleted and redeclared.

use bellwether_integration_tests::load::{
    ConsumerSpec, Load, ProducerSpec, RedeclareSpec, Workload,
};

use super::{ASKED, FAILING, LETTERS, ORDERLY, RESTING, RULED, SLOW_PER_SECOND, Scenario, URGENT};

/// How long each incarnation of that queue lasts, in milliseconds. No broker is frozen for longer.
const LASTS_MS: std::ops::RangeInclusive<u64> = 9_000..=20_000;

impl Scenario {
    /// Starts the background workloads. `is_plain` means that raw-protocol consumers can connect
    /// and have all permissions. Without it, the policy and auto-delete workloads are skipped.
    pub async fn background(
        &self,
        load: Load,
        (per_second, bytes): (u32, usize),
        is_plain: bool,
    ) -> anyhow::Result<Load> {
        let mut load = load.and_redeclared_queue(self.redeclare_spec(per_second, bytes)).await?;
        for (workload, add) in self.workloads(bytes, is_plain).into_iter().zip(30..) {
            load = load.and(workload, self.seed.wrapping_add(add)).await?;
        }
        Ok(load)
    }

    fn workloads(&self, bytes: usize, is_plain: bool) -> Vec<Workload> {
        let name = |of: &str| format!("{}-{of}", self.prefix);
        let producer = |of: &str| ProducerSpec {
            per_second: SLOW_PER_SECOND * 5,
            bytes,
            ..ProducerSpec::to_queue(&format!("chaos-{}-{of}", self.seed), "")
        };
        let asks = Workload::Asks { queue: ASKED, per_second: SLOW_PER_SECOND };
        let mut workloads = vec![
            // Two requesters, so that a reply could reach the wrong one.
            asks.clone(),
            asks,
            Workload::Moves { letters: LETTERS, from: vec![FAILING, RULED] },
            Workload::ReplyQueues { name: name("exclusive"), producer: producer("exclusive") },
        ];
        if is_plain {
            let consumer =
                ConsumerSpec { leaves_after: 200, prefetch: 50, ..ConsumerSpec::default() };
            workloads.extend([
                Workload::Rules { queue: RULED, in_use: vec![1, 2, URGENT, ORDERLY] },
                Workload::Passing {
                    name: name("passing"),
                    replicas: self.replicas,
                    producer: producer("passing"),
                    consumer: ConsumerSpec { seed: self.seed.wrapping_add(27), ..consumer },
                },
                Workload::Untouched { queue: RESTING },
            ]);
        }
        workloads.extend(self.held.iter().cloned().map(Workload::Held));
        if let Some([sized, aging]) = self.streams.clone() {
            workloads.extend([Workload::Stream(sized), Workload::AgingStream(aging)]);
        }
        workloads.extend(self.pipeline.clone().map(Workload::Pipeline));
        workloads
    }

    /// The queue that is deleted and redeclared, with its producer and consumer.
    fn redeclare_spec(&self, per_second: u32, bytes: usize) -> RedeclareSpec {
        let name = format!("chaos-{}-life", self.seed);
        RedeclareSpec {
            queue: self.reborn(),
            replicas: self.replicas,
            exchange: self.reborn(),
            producer: ProducerSpec { per_second, bytes, ..ProducerSpec::to_queue(&name, "life") },
            consumer: ConsumerSpec {
                returns_per_mille: 20,
                seed: self.seed.wrapping_add(12),
                ..ConsumerSpec::default()
            },
            lasts_ms: LASTS_MS,
            seed: self.seed.wrapping_add(13),
        }
    }
}
