//! Broker metrics: lock-free counters, gauges and histograms, which the HTTP endpoint renders.
//! Names and units are stable. `bellwether serve --print-metrics` generates
//! docs/reference/metrics.md from the help strings.

pub mod limits;
pub mod links;
pub mod memory;
pub mod partitions;
pub mod process;
pub mod queues;
mod reference;
pub mod topics;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[cfg(any(test, feature = "test-support"))]
pub use reference::families;
pub use reference::{Family, Kind, reference};

/// A value that only increases during the life of the process.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `n`. Call it once per batch, not once per message.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// The current count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Subtracts `n`, saturating at zero.
    pub fn subtract(&self, n: u64) {
        // The closure always returns `Some`, so the update cannot fail.
        let _before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |value| {
            Some(value.saturating_sub(n))
        });
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A gauge that holds a duration.
#[derive(Debug, Default)]
pub struct Seconds(AtomicU64);

impl Seconds {
    /// Replaces the value if `value` is longer.
    pub fn raise(&self, value: Duration) {
        if value > self.get() {
            self.0
                .fetch_max(u64::try_from(value.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// Replaces the value.
    pub fn set(&self, value: Duration) {
        self.0.store(u64::try_from(value.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }
}

/// A gauge that holds a fraction.
#[derive(Debug, Default)]
pub struct Ratio(AtomicU64);

impl Ratio {
    /// Replaces the value.
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Ordering::Relaxed))
    }
}

/// Upper bounds of the histogram buckets, in microseconds. Each is about twice the previous one,
/// from a fast sync to a stall that needs investigating.
pub const BUCKETS_MICROS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A latency histogram.
#[derive(Debug, Default)]
pub struct Histogram {
    /// One count per bound, plus an overflow bucket. Not cumulative.
    buckets: [AtomicU64; BUCKETS_MICROS.len() + 1],
    sum_micros: AtomicU64,
}

impl Histogram {
    /// Records one observation.
    pub fn observe(&self, took: Duration) {
        self.observe_many(took, 1);
    }

    /// Records `n` observations of the same duration.
    pub fn observe_many(&self, took: Duration, n: u64) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BUCKETS_MICROS.partition_point(|&bound| bound < micros);
        self.buckets[bucket].fetch_add(n, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros.saturating_mul(n), Ordering::Relaxed);
    }

    /// Replaces the contents with an external histogram. `counts` has one entry per upper bound in
    /// `bounds` (microseconds), plus an overflow entry. A bound between two of ours maps to the
    /// higher.
    pub fn replace(&self, bounds: &[u64], counts: impl IntoIterator<Item = u64>, sum_micros: u64) {
        let mut ours = [0; BUCKETS_MICROS.len() + 1];
        for (index, count) in counts.into_iter().enumerate() {
            let bucket = bounds.get(index).map_or(BUCKETS_MICROS.len(), |theirs| {
                BUCKETS_MICROS.partition_point(|bound| bound < theirs)
            });
            ours[bucket] += count;
        }
        for (bucket, count) in self.buckets.iter().zip(ours) {
            bucket.store(count, Ordering::Relaxed);
        }
        self.sum_micros.store(sum_micros, Ordering::Relaxed);
    }

    /// The count of each bucket, and the sum in microseconds.
    #[must_use]
    pub fn read(&self) -> ([u64; BUCKETS_MICROS.len() + 1], u64) {
        let counts = std::array::from_fn(|bucket| self.buckets[bucket].load(Ordering::Relaxed));
        (counts, self.sum_micros.load(Ordering::Relaxed))
    }
}

/// A reference to a metric of any type, for rendering.
#[derive(Clone, Copy, Debug)]
pub enum Metric<'a> {
    /// Only increases.
    Counter(&'a Counter),
    /// Goes up and down.
    Gauge(&'a Gauge),
    /// A gauge that holds a duration.
    Seconds(&'a Seconds),
    /// A gauge that holds a fraction.
    Ratio(&'a Ratio),
    /// A latency histogram, rendered in seconds.
    Histogram(&'a Histogram),
}

/// A metric with its name and help text.
#[derive(Clone, Copy, Debug)]
pub struct NamedMetric<'a> {
    /// The Prometheus name. Metrics that share a name are adjacent and differ in their label value.
    pub name: &'static str,
    /// The label name and value, if several metrics share this name.
    pub label: Option<(&'static str, &'static str)>,
    /// Help text. Only that of the first metric with this name is rendered.
    pub help: &'static str,
    /// The value.
    pub metric: Metric<'a>,
}

macro_rules! metrics {
    ($($kind:ident $field:ident $name:literal $({$label:ident: $value:literal})? $help:literal;)*) => {
        /// All metrics of a broker. One shared instance per process.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $(#[doc = $help] pub $field: $kind,)*
            /// Memory use by pool.
            pub memory: super::memory::Memory,
            /// The latest sample of the links that this broker runs.
            pub links: links::LinkSamples,
            /// The latest sample of the topic logs.
            pub topics: topics::TopicSamples,
            /// The latest sample of the tenants' limits.
            pub limits: limits::LimitSamples,
        }

        impl Metrics {
            /// All metrics, in documentation order.
            #[must_use]
            pub fn all(&self) -> Vec<NamedMetric<'_>> {
                vec![$(NamedMetric {
                    name: $name,
                    label: None$(.or(Some((stringify!($label), $value))))?,
                    help: $help,
                    metric: Metric::$kind(&self.$field),
                },)*]
            }
        }
    };
}

metrics! {
    Counter published_messages "bellwether_published_messages_total"
        "Messages received from producers connected to this broker.";
    Counter published_bytes "bellwether_published_bytes_total"
        "Bytes of messages received from producers connected to this broker.";
    Counter confirmed_messages "bellwether_confirmed_messages_total"
        "Messages confirmed to producers connected to this broker.";
    Counter refused_messages "bellwether_refused_messages_total"
        "Published messages refused with a definite error and not stored.";
    Counter unknown_messages "bellwether_unknown_messages_total"
        "Published messages whose outcome was reported as unknown.";
    Counter unroutable_messages "bellwether_unroutable_messages_total"
        "Messages that matched no binding and were confirmed and dropped.";
    Counter forwarded_messages "bellwether_forwarded_messages_total" "Messages forwarded to leaders on other brokers.";
    Counter duplicate_messages "bellwether_duplicate_messages_total"
        "Retried messages that were already stored and were deduplicated.";
    Histogram confirm_seconds "bellwether_confirm_seconds" "Latency from receiving a publish to confirming it.";
    Counter delivered_messages "bellwether_delivered_messages_total" "Messages delivered to consumers.";
    Counter redelivered_messages "bellwether_redelivered_messages_total"
        "Delivered messages that were marked as possible redeliveries.";
    Counter settled_messages "bellwether_settled_messages_total"
        "Messages acknowledged or rejected in queues led by this broker.";
    Counter expired_messages "bellwether_expired_messages_total"
        "Messages removed from queues led by this broker because their TTL expired.";
    Counter undeliverable_messages "bellwether_undeliverable_messages_total"
        "Messages removed from queues led by this broker because they exceeded the delivery limit.";
    Counter dropped_messages "bellwether_dropped_messages_total"
        "Messages removed from queues led by this broker because of a length limit.";
    Counter dead_lettered_messages "bellwether_dead_lettered_messages_total"
        "Dead letters from queues led by this broker that their destination queues have stored.";
    Counter stream_offsets_ignored "bellwether_stream_ignored_offsets_total"
        "Stored offsets that were ignored, because a reader that acks held the cursor.";
    Counter stream_messages_missed "bellwether_stream_missed_messages_total"
        "Messages that retention removed before they were sent to a reader, summed over the \
         readers that this broker serves.";
    Counter annotations_dropped "bellwether_annotations_dropped_total"
        "Messages that were requeued or rejected without the annotations that their consumer set. \
         The log says why.";
    Counter stream_follower_deliveries "bellwether_stream_follower_deliveries_total"
        "Messages that this broker sent to readers of streams and topic logs that it follows.";
    Counter dead_letters_dropped "bellwether_dead_letters_dropped_total"
        "Dead letters from queues declared over AMQP that were dropped because no queue could be \
         found for them, and kept messages that were dropped at one of their bounds.";
    Counter dead_letters_cyclic "bellwether_dead_letters_cyclic_total"
        "Dead letters that were dropped because they would loop forever without reaching a \
         consumer.";
    Counter purged_messages "bellwether_purged_messages_total"
        "Messages removed from queues led by this broker by a purge or with their queue.";
    Counter returned_messages "bellwether_returned_messages_total"
        "Messages requeued by consumers in queues led by this broker.";
    Counter lease_refusals "bellwether_lease_refusals_total"
        "Delivery writes withheld because the leader's lease had expired.";
    Gauge client_connections "bellwether_client_connections" "Open client connections.";
    Counter client_connections_opened "bellwether_client_connections_opened_total"
        "Client connections that completed the handshake.";
    Counter client_connections_refused "bellwether_client_connections_refused_total"
        "Client connections refused because a connection limit was reached.";
    Counter handshakes_failed "bellwether_handshakes_failed_total" "Client connections that failed the handshake.";
    Gauge mqtt_connections "bellwether_mqtt_connections"
        "Open MQTT connections. They also count in bellwether_client_connections.";
    Gauge stomp_connections "bellwether_stomp_connections"
        "Open STOMP connections. They also count in bellwether_client_connections.";
    Gauge stream_connections "bellwether_stream_connections"
        "Open stream protocol connections. They also count in bellwether_client_connections.";
    Gauge websocket_connections "bellwether_websocket_connections"
        "Open WebSocket connections. They also count as MQTT or STOMP connections.";
    Gauge amqp_connections "bellwether_amqp_connections"
        "Open AMQP connections. They also count in bellwether_client_connections.";
    Gauge amqp_channels "bellwether_amqp_channels" "Open AMQP channels.";
    Gauge amqp10_connections "bellwether_amqp10_connections"
        "Open AMQP 1.0 connections. They also count in bellwether_amqp_connections.";
    Gauge amqp10_sessions "bellwether_amqp10_sessions" "Open AMQP 1.0 sessions.";
    Gauge amqp10_incoming_links "bellwether_amqp10_incoming_links" "AMQP 1.0 links on which a client sends.";
    Gauge amqp10_outgoing_links "bellwether_amqp10_outgoing_links" "AMQP 1.0 links on which a client receives.";
    Counter amqp_connection_errors "bellwether_amqp_connection_errors_total"
        "AMQP connections that this broker closed with an error code, including during the \
         handshake.";
    Counter amqp_channel_errors "bellwether_amqp_channel_errors_total"
        "AMQP channels that this broker closed with an error code.";
    Counter mqtt_connection_errors "bellwether_mqtt_connection_errors_total"
        "MQTT connections that this broker closed because of an error.";
    Counter mqtt_session_takeovers "bellwether_mqtt_session_takeovers_total"
        "MQTT connections closed because another connection used the same client id.";
    Counter mqtt_wills_published "bellwether_mqtt_wills_published_total" "Wills published for MQTT clients.";
    Counter stomp_connection_errors "bellwether_stomp_connection_errors_total"
        "STOMP connections that this broker closed because of an error.";
    Counter stream_connection_errors "bellwether_stream_connection_errors_total"
        "Stream protocol connections that this broker closed because of an error.";
    Counter topic_delivered "bellwether_topic_delivered_messages_total"
        "Messages sent to MQTT and STOMP topic subscribers connected to this broker.";
    Counter topic_dropped_slow "bellwether_topic_dropped_messages_total" {reason: "slow"}
        "Messages that a topic subscriber did not get: slow (its connection's buffer was full), \
         session_full (its persistent session was at a limit), expired, too_large (above the \
         client's maximum packet size), lost (a salvage lost its record).";
    Counter topic_dropped_session_full "bellwether_topic_dropped_messages_total" {reason: "session_full"}
        "Messages dropped because a persistent session was at a limit.";
    Counter topic_dropped_expired "bellwether_topic_dropped_messages_total" {reason: "expired"}
        "Messages that expired before their delivery.";
    Counter topic_dropped_too_large "bellwether_topic_dropped_messages_total" {reason: "too_large"}
        "Messages above the client's maximum packet size.";
    Counter topic_dropped_lost "bellwether_topic_dropped_messages_total" {reason: "lost"}
        "Messages whose records a salvage has lost.";
    Counter mqtt_sessions_evicted "bellwether_mqtt_sessions_evicted_total"
        "Offline sessions that were deleted because sessions filled their memory or disk space.";
    Counter mqtt_retained_refused "bellwether_mqtt_retained_refused_total"
        "Retained messages that were refused because their user's share was full.";
    Counter topic_slow_disconnects "bellwether_topic_slow_disconnects_total"
        "Topic subscribers disconnected because their buffer was full of messages that may not be \
         dropped.";
    Counter accepts_failed "bellwether_accepts_failed_total"
        "Failed accept calls, usually because no file descriptor was free.";
    Gauge tls_client_certificate_expires "bellwether_tls_client_certificate_expires_timestamp_seconds"
        "Expiry of the client port's certificate as a Unix timestamp; 0 without TLS.";
    Gauge tls_peer_certificate_expires "bellwether_tls_peer_certificate_expires_timestamp_seconds"
        "Expiry of the peer port's certificate as a Unix timestamp; 0 without TLS.";
    Gauge tls_coordinator_certificate_expires "bellwether_tls_coordinator_certificate_expires_timestamp_seconds"
        "Expiry of the certificate presented to ZooKeeper as a Unix timestamp; 0 without one.";
    Gauge tls_due_certificate_expires "bellwether_tls_due_certificate_expires_timestamp_seconds"
        "Earliest expiry among the certificates with less than a week and less than a fifth of \
         their lifetime left, as a Unix timestamp; 0 without one.";
    Gauge peer_tls_optional "bellwether_peer_tls_optional"
        "1 while this broker has a peer certificate but also accepts plaintext peers (peer-tls \
         accept).";
    Gauge client_tls_optional "bellwether_client_tls_optional"
        "1 while the client port has a certificate but also accepts plaintext clients (tls \
         accept).";
    Counter client_connections_plain "bellwether_client_connections_plain_total"
        "Plaintext client connections accepted on a TLS-enabled port (tls accept).";
    Gauge tls_reload_failed "bellwether_tls_reload_failed"
        "1 while the new certificate files are invalid and the previous certificate is still in \
         use.";
    Gauge coordinator_open "bellwether_coordinator_open"
        "1 while clients must log in but anyone who reaches ZooKeeper can change the users \
         (zookeeper-auth open).";
    Gauge definitions_problems "bellwether_definitions_not_imported"
        "1 if this broker could not import all of its --definitions file when it started.";
    Counter logins "bellwether_logins_total" "Successful client logins.";
    Counter logins_failed "bellwether_logins_failed_total"
        "Refused logins: wrong password, unknown user, or throttled after too many failures.";
    Counter logins_expired "bellwether_logins_expired_total"
        "Connections closed because their token expired, or the directory no longer confirmed \
         their user.";
    Counter identity_provider_failures "bellwether_identity_provider_failures_total"
        "Logins and checks that failed because the OAuth issuer, the LDAP directory or the login \
         service was down or slow.";
    Counter events_dropped "bellwether_events_dropped_total"
        "Events for amq.rabbitmq.event that were dropped because too many were waiting, or that a \
         bound queue refused.";
    Counter access_refused "bellwether_access_refused_total"
        "Requests, publishes and consumers refused for lack of a permission.";
    Counter topic_withheld "bellwether_topic_withheld_messages_total"
        "Messages that reached their queues but no topic subscriber, because the publisher may not \
         use the dotted form of a routing key with slashes.";
    Gauge producers "bellwether_producers" "Attached producers.";
    Gauge producers_withheld "bellwether_producers_withheld"
        "Producers notified that their credit is withheld because of memory pressure.";
    Gauge consumers "bellwether_consumers" "Attached consumers.";
    Gauge reply_queues "bellwether_exclusive_queues" "Reply queues owned by this broker's connections.";
    Gauge publish_bytes_in_flight "bellwether_publish_bytes_in_flight"
        "Bytes of publishes received and not yet confirmed or refused.";
    Gauge tasks "bellwether_tasks"
        "Asynchronous tasks in the process. Growth under a steady load indicates a leak.";
    Gauge memory_allocated "bellwether_memory_allocated_bytes"
        "Bytes that the allocator has handed out. 0 in builds without jemalloc.";
    Gauge memory_uncounted "bellwether_memory_uncounted_bytes"
        "Allocated bytes beyond the sum of the memory pools. Lasting growth indicates a leak.";
    Gauge stream_cursors "bellwether_stream_cursors"
        "Cursors and stored offsets of all the replicas on this broker.";
    Gauge stream_cursors_max "bellwether_stream_cursors_max"
        "The cursors that memory-limit allows. Beyond it, a stream that this broker leads has at most 1,000.";
    Gauge memory_above_limit "bellwether_memory_above_limit"
        "1 while the memory limit stops all producers, or those of large messages.";
    Gauge consumers_awaiting_memory "bellwether_consumers_awaiting_memory"
        "Consumers whose next delivery waits because unread deliveries have used up their memory.";
    Gauge connections_stalled "bellwether_client_connections_stalled"
        "Client connections that have hardly read their pending output for 2 s.";
    Counter connections_evicted "bellwether_client_connections_evicted_total"
        "Stalled client connections that were closed to free memory.";
    Gauge index_overruns "bellwether_index_overruns"
        "Replicas on this broker that exceed their share of the full queue_indexes pool. Those \
         that lead refuse publishes.";
    Gauge queues_led "bellwether_queues_led" "Queues led by this broker.";
    Counter queues_deleted "bellwether_queues_deleted_total" "Queues that were deleted while this broker led them.";
    Gauge queues_stopped "bellwether_queues_stopped"
        "Queues that this broker stopped serving to avoid breaking a guarantee. Investigate any \
         value above 0.";
    Gauge queues "bellwether_queues" "Queues in the cluster, as seen by this broker.";
    Gauge queues_without_leader "bellwether_queues_without_leader"
        "Queues in the cluster without a live leader, as seen by this broker.";
    Gauge queues_below_min_isr "bellwether_queues_below_min_isr"
        "Queues in the cluster with fewer live in-sync replicas than min_isr, as seen by this \
         broker. They refuse publishes.";
    Gauge queues_rack_dependent "bellwether_queues_rack_dependent"
        "Queues in the cluster that have more than min_isr replicas, but would have fewer after \
         the loss of one rack, as seen by this broker.";
    Gauge queues_tainted "bellwether_queues_tainted"
        "Queues in the cluster with an unclean leader election that no operator has cleared, as \
         seen by this broker. Confirmed messages may be missing.";
    Gauge queues_under_replicated "bellwether_queues_under_replicated"
        "Queues in the cluster with fewer in-sync replicas than their declared replica count, as \
         seen by this broker.";
    Gauge objects_queues "bellwether_objects" {kind: "queues"}
        "Objects in the cluster that count against a quota, as seen by this broker. Kinds: queues, \
         deleted_queues (tombstones not yet acknowledged by every broker), exchanges, bindings.";
    Gauge objects_deleted_queues "bellwether_objects" {kind: "deleted_queues"}
        "Deleted queues that a broker's disk may still hold.";
    Gauge objects_exchanges "bellwether_objects" {kind: "exchanges"} "Exchanges.";
    Gauge objects_bindings "bellwether_objects" {kind: "bindings"} "Bindings.";
    Gauge objects_max_queues "bellwether_objects_max" {kind: "queues"}
        "The quota that this broker enforces for each kind: queues-max, deleted-queues-max, \
         exchanges-max, bindings-max.";
    Gauge objects_max_deleted_queues "bellwether_objects_max" {kind: "deleted_queues"} "deleted-queues-max.";
    Gauge objects_max_exchanges "bellwether_objects_max" {kind: "exchanges"} "exchanges-max.";
    Gauge objects_max_bindings "bellwether_objects_max" {kind: "bindings"} "bindings-max.";
    Counter objects_refused "bellwether_objects_refused_total" "Declarations refused because a quota was reached.";
    Counter elections_declared "bellwether_elections_won_total" {trigger: "declared"}
        "Leader elections won by this broker. Triggers: declared (new queue), handed_over (by the \
         previous leader), leader_lost, restarted (led by an earlier incarnation of this broker).";
    Counter elections_handed_over "bellwether_elections_won_total" {trigger: "handed_over"}
        "Elections won after the previous leader handed over.";
    Counter elections_leader_lost "bellwether_elections_won_total" {trigger: "leader_lost"}
        "Elections won after the previous leader was lost.";
    Counter elections_restarted "bellwether_elections_won_total" {trigger: "restarted"}
        "Elections won for queues that an earlier incarnation of this broker led.";
    Counter leaderships_ended "bellwether_leaderships_ended_total"
        "Leaderships that this broker resigned, handed over or lost.";
    Counter leases_granted "bellwether_leases_granted_total"
        "Times that a queue led by this broker acquired its delivery lease.";
    Counter leases_withdrawn "bellwether_leases_withdrawn_total"
        "Times that a queue led by this broker lost its delivery lease because the replicas that \
         granted it changed or left.";
    Counter queue_state_changes "bellwether_queue_state_changes_total"
        "Changes of the leader or of the ISR's size that the replicas on this broker have seen.";
    Counter isr_shrinks "bellwether_isr_shrinks_total"
        "Replicas removed from the in-sync replicas (ISR) of queues led by this broker.";
    Counter isr_expands "bellwether_isr_expands_total"
        "Replicas added to the in-sync replicas (ISR) of queues led by this broker.";
    Counter followers_lost_data "bellwether_followers_lost_data_total"
        "Followers that returned to a leader on this broker with less than they had acknowledged. \
         The leader's log names the broker whose disk lost the data.";
    Counter truncations "bellwether_truncations_total"
        "Log truncations performed by followers on this broker to match their leader.";
    Counter snapshots_sent "bellwether_snapshots_sent_total" "Snapshots sent to rebuild a replica on another broker.";
    Counter snapshots_received "bellwether_snapshots_received_total"
        "Snapshots received that rebuilt a replica on this broker.";
    Counter replication_bytes_sent "bellwether_replication_bytes_sent_total" "Bytes of log batches sent to followers.";
    Counter replication_bytes_received "bellwether_replication_bytes_received_total"
        "Bytes of log batches received from leaders.";
    Counter peer_frames_received "bellwether_peer_frames_received_total"
        "Frames received from other brokers, without those of snapshots and client relays.";
    Counter peer_dials_refused "bellwether_peer_dials_refused_total"
        "Connection attempts to live brokers that were refused.";
    Gauge peer_connections "bellwether_peer_connections" "Established connections to other brokers.";
    Counter journal_syncs "bellwether_journal_syncs_total" "Completed fdatasync calls on the journal.";
    Counter journal_bytes "bellwether_journal_bytes_total" "Bytes written to the journal.";
    Histogram journal_sync_seconds "bellwether_journal_sync_seconds" "Latency of fdatasync on the journal.";
    Gauge journal_segments "bellwether_journal_segments" "Journal segment files in use.";
    Gauge journal_live_bytes "bellwether_journal_live_bytes" "Bytes of journal records that are still needed.";
    Counter journal_relocated_bytes "bellwether_journal_relocated_bytes_total"
        "Bytes relocated by compaction to free segments.";
    Counter journal_checkpoint_bytes "bellwether_journal_checkpoint_bytes_total"
        "Bytes of queue checkpoints written or copied.";
    Counter journal_appended_bytes "bellwether_journal_appended_bytes_total"
        "Bytes of log records that queues appended or received with snapshots.";
    Ratio journal_write_amplification "bellwether_journal_write_amplification_ratio"
        "Appended, relocated and checkpoint bytes per appended byte, since startup.";
    Gauge journal_failed "bellwether_journal_failed"
        "1 once a journal write or sync has failed. The store is unusable until the broker \
         restarts.";
    Gauge journal_segments_damaged "bellwether_journal_segments_damaged"
        "Corrupt segment files that are not yet emptied. They are kept while a replica on this \
         broker is corrupt.";
    Counter scrub_bytes "bellwether_scrub_bytes_total" "Bytes of segments read by the scrub to verify their checksums.";
    Counter scrub_passes "bellwether_scrub_passes_total" "Completed scrub passes over the data directory.";
    Seconds shard_turn_max "bellwether_shard_turn_max_seconds" "The longest time since startup for \
        which a shard worked without a break, delaying all of its queues.";
    Counter damage_found "bellwether_damage_found_total"
        "Corrupt or missing parts of synced data found by the scrub or at startup. Check the disk.";
    Counter damaged_copies "bellwether_damaged_copies_total"
        "Replicas with corrupt live data, found by the scrub, a read or a restart, that were \
         discarded and fetched again.";
    Gauge damaged_copies_kept "bellwether_damaged_copies_kept"
        "Corrupt replicas on this broker that remain in use, as far as they are readable, because \
         no other in-sync replica is known to be available.";
    Gauge set_aside_files "bellwether_set_aside_files"
        "Files on this broker with possibly confirmed messages that their queues lack. They stay \
         until an operator republishes or discards them.";
    Gauge set_aside_offline "bellwether_set_aside_offline_queues"
        "Queues with set-aside files on a broker that is down, counted once for each such broker.";
    Gauge slow "bellwether_slow"
        "1 while this broker is judged much slower than its peers, and during its probation \
         afterwards.";
    Counter slow_verdicts "bellwether_slow_verdicts_total" "Times that this broker was judged slow.";
    Seconds peer_delay "bellwether_peer_delay_seconds" "How much longer a round trip and a sync \
        take on this broker than on the others, as its peers observe.";
    Gauge disk_stalled "bellwether_disk_stalled"
        "1 while journal writes and syncs do not return, and during the recovery period \
         afterwards.";
    Counter disk_stalls "bellwether_disk_stalls_total" "Disk stalls that made this broker resign its leaderships.";
    Gauge disk_free_bytes "bellwether_disk_free_bytes" "Free space on the journal's file system.";
    Gauge disk_low "bellwether_disk_low"
        "1 while free space is below disk-free-warn. Producers are throttled, and publishes to \
         queues of class bulk are refused.";
    Gauge journal_starved "bellwether_journal_starved"
        "1 while publishes are refused because no file descriptor is free for the journal's next \
         segment.";
    Gauge replicas_awaiting_space "bellwether_replicas_awaiting_space"
        "Replicas on this broker that have stopped replicating until its disk has space for them.";
    Gauge disk_full "bellwether_disk_full"
        "1 while publishes are refused because free space is below disk-free-min. Queues of class \
         vital accept publishes down to half of it.";
    Gauge clock_skewed "bellwether_clock_skewed"
        "1 while this broker's wall clock is more than 1 s from the cluster time, which its queues \
         use instead.";
    Seconds clock_skew "bellwether_clock_skew_seconds" "How far this broker's wall clock is ahead \
        of or behind the cluster time while it is skewed, and otherwise 0.";
    Gauge clock_disputed "bellwether_clock_disputed"
        "1 while the clocks that this broker can compare disagree, and no majority of the brokers \
         shares a time.";
    Gauge coordinator_connected "bellwether_coordinator_connected" "1 while the coordinator session is connected.";
    Gauge left_behind "bellwether_left_behind"
        "1 while this broker refuses clients, because it cannot reach the coordinator and its peers \
         have gone on without it.";
    Seconds coordinator_session_timeout "bellwether_coordinator_session_timeout_seconds" "The \
        session timeout granted by the coordinator.";
    Counter coordinator_sessions "bellwether_coordinator_sessions_total"
        "Coordinator sessions started, one per incarnation of this broker.";
    Counter coordinator_disconnects "bellwether_coordinator_disconnects_total"
        "Times that the connection to the coordinator was lost.";
    Counter coordinator_reconnects "bellwether_coordinator_reconnects_total"
        "Reconnections to the coordinator that resumed the same session.";
    Histogram coordinator_reads "bellwether_coordinator_request_seconds" {request: "read"}
        "Latency of coordinator requests, including refusals and timeouts. Request types: read, \
         sync, write.";
    Histogram coordinator_syncs "bellwether_coordinator_request_seconds" {request: "sync"}
        "Latency of syncs, which precede reads that must not be stale.";
    Histogram coordinator_writes "bellwether_coordinator_request_seconds" {request: "write"} "Latency of writes.";
    Counter coordinator_failures "bellwether_coordinator_requests_failed_total"
        "Coordinator requests without a definite answer. The outcome of such a write is unknown.";
    Counter scrapes_without_queues "bellwether_metrics_scrapes_without_queues_total"
        "Scrapes that omitted the queue metrics because the shards did not answer in time.";
    Counter spans_exported "bellwether_spans_exported_total" "Trace spans accepted by the collector.";
    Counter spans_dropped "bellwether_spans_dropped_total"
        "Trace spans dropped because the export buffer was full or the export failed.";
    Gauge controller "bellwether_controller" "1 while this broker is the controller.";
    Histogram controller_planning "bellwether_controller_plan_seconds" "Duration of planning rounds as controller.";
    Gauge controller_copying "bellwether_controller_copies_under_way"
        "Replica moves that the controller is waiting for.";
    Counter controller_replaces "bellwether_controller_changes_total" {change: "replaces"}
        "Changes that this broker made as controller: replaces (replica moved off a lost or \
         drained broker), cancels (move ended because its destination is gone or full), \
         frees_space (replica moved off a filling disk), evens_load (replica moved off a busy \
         broker), evens_copies (replica moved to even out the counts), spreads_racks (replica \
         moved to another rack), adds (missing replica added), leads (preferred leader changed), \
         raises_min_isr (min_isr raised to the declared value).";
    Counter controller_cancels "bellwether_controller_changes_total" {change: "cancels"}
        "Moves ended because the destination is gone or full.";
    Counter controller_frees_space "bellwether_controller_changes_total" {change: "frees_space"}
        "Replicas moved off a filling disk.";
    Counter controller_evens_load "bellwether_controller_changes_total" {change: "evens_load"}
        "Replicas moved off a busy broker.";
    Counter controller_evens_copies "bellwether_controller_changes_total" {change: "evens_copies"}
        "Replicas moved to balance the brokers.";
    Counter controller_spreads_racks "bellwether_controller_changes_total" {change: "spreads_racks"}
        "Replicas moved to spread a queue across racks.";
    Counter controller_adds "bellwether_controller_changes_total" {change: "adds"} "Missing replicas added.";
    Counter controller_leads "bellwether_controller_changes_total" {change: "leads"}
        "Preferred leaders changed to balance leaderships or to drain a broker.";
    Counter controller_raises_min_isr "bellwether_controller_changes_total" {change: "raises_min_isr"}
        "Queues whose min_isr was raised once they had enough replicas.";
    Counter controller_refused "bellwether_controller_changes_refused_total"
        "Changes planned by the controller that were not applied and will be planned again.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_never_goes_below_zero() {
        let gauge = Gauge::default();
        gauge.add(2);
        gauge.subtract(3);
        assert_eq!(gauge.get(), 0);
    }

    #[test]
    fn a_duration_falls_into_the_first_bucket_that_is_not_below_it() {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_micros(100));
        histogram.observe_many(Duration::from_micros(101), 3);
        histogram.observe(Duration::from_secs(11));
        let (counts, sum) = histogram.read();
        assert_eq!((counts[0], counts[1], counts[16]), (1, 3, 1));
        assert_eq!(sum, 100 + 303 + 11_000_000);
    }

    #[test]
    fn rebucketed_counts_never_understate_durations() {
        let histogram = Histogram::default();
        histogram.replace(&[100, 200, 20_000], [1, 2, 3, 4], 99);
        let (counts, sum) = histogram.read();
        assert_eq!((counts[0], counts[1], counts[7], counts[16], sum), (1, 2, 3, 4, 99));
    }

    #[test]
    fn durations_have_microsecond_precision() {
        let seconds = Seconds::default();
        seconds.set(Duration::from_millis(1_500));
        assert_eq!(seconds.get(), Duration::from_millis(1_500));
    }
}
