//! The journal's writes follow the traffic, whatever the backlogs hold. Disk use and the replay at
//! a restart stay bounded meanwhile.

mod follower;
mod traffic;

use std::sync::atomic::Ordering::Relaxed;

use bellwether_journal::disk::Disk;
use bellwether_journal::disk::crash::SplitMix64;
use bellwether_log::Record;
use bellwether_protocol::ids::Offset;
use follower::{CHECKPOINT_BYTES, DEAD_BYTES_MAX, Follower, SEGMENT_BYTES};
use traffic::{BUSY, FEATURES, Feature};

const SEED: u64 = 1;

#[tokio::test]
async fn backlogs_at_most_double_the_writes_of_the_same_traffic() {
    let [none, small, large] = [0, 500, 5_000].map(written_beside_backlogs);
    assert!(
        small.max(large) <= 2 * none,
        "{none} bytes without backlogs, {small} and {large} with"
    );
}

/// Most of these bytes are directory entries, which compaction cannot free.
#[tokio::test]
async fn backlog_of_tiny_batches_is_not_copied_while_idle() {
    let mut follower = Follower::of(&[Feature::Plain.queue()]);
    let mut rng = SplitMix64(SEED);
    for _ in 0..50 {
        for _ in 0..100 {
            follower.publish(&mut rng, Feature::Plain, 1);
        }
        follower.run(2);
    }
    assert_stops_writing(&mut follower);
    assert_eq!(follower.metrics.moved_bytes.load(Relaxed), 0);
}

/// G10: a restart begins with the old checkpoint, and needs the messages that it lists.
#[tokio::test]
async fn old_checkpoint_keeps_its_messages_without_making_them_live() {
    for feature in [Feature::Producers, Feature::Cursors] {
        let queue = feature.queue();
        let (mut follower, mut rng) = with_checkpointed_backlog(feature, 100, 1);
        let checkpoint = follower.logs().checkpointed(queue);
        let with_consumed = follower.logs().live_bytes(queue);
        follower.consume(&mut rng, feature);
        let live_bytes = follower.logs().live_bytes(queue);
        follower.carry_unrelated_traffic(1);
        follower.compact_all();
        assert!(follower.logs().start(queue) > Offset(0), "nothing was compacted");
        follower.assert_survives_crash(SEED);
        assert_eq!(follower.logs().checkpointed(queue), checkpoint);
        let counted = follower.logs().live_bytes(queue);
        match feature == Feature::Cursors {
            // A stream estimates the live part of the span that holds its oldest message.
            true => assert!((live_bytes..with_consumed).contains(&counted), "{counted}"),
            false => assert_eq!(counted, live_bytes),
        }
    }
}

#[tokio::test]
async fn replay_is_bounded_by_the_size_of_the_state() {
    let queue = Feature::Annotations.queue();
    let (mut follower, _) = with_checkpointed_backlog(Feature::Annotations, 50, 100);
    let state_bytes = follower.log(queue).machine().checkpoint().len() as u64;
    let before = follower.metrics.checkpoint_bytes.load(Relaxed);
    let traffic_bytes = 1_000_000;
    for _ in 0..traffic_bytes / 5_000 {
        follower.pass_through(queue, &[7; 5_000]);
        follower.run(2);
        let replay = follower.logs().growth_since_checkpoint(queue);
        assert!(replay <= 2 * (state_bytes + CHECKPOINT_BYTES), "{replay} after {state_bytes}");
    }
    let checkpoint_bytes = follower.metrics.checkpoint_bytes.load(Relaxed) - before;
    assert!(checkpoint_bytes < traffic_bytes, "{checkpoint_bytes} bytes of checkpoints");
}

/// G12 does not apply to a settled message, even if only a new checkpoint shows that.
#[tokio::test]
async fn damage_that_only_an_old_checkpoint_needs_does_not_cost_the_replica() {
    let queue = Feature::Ttls.queue();
    let (mut follower, _) = with_checkpointed_backlog(Feature::Ttls, 10, 100);
    follower.carry_unrelated_traffic(1);
    let body = b"settled and then damaged";
    follower.pass_through(queue, body);
    follower.run(2);
    for name in follower.disk.list_files().unwrap() {
        let content = follower.disk.content(&name);
        if let Some(at) = content.windows(body.len()).position(|bytes| bytes == body) {
            follower.disk.flip_bit(&name, 8 * at as u64);
        }
    }
    follower.carry_unrelated_traffic(1);
    follower.compact_all();
    let end = follower.logs().end(queue);
    assert_eq!(follower.logs().checkpointed(queue), Some((end, end)));
    assert_eq!(follower.log(queue).corruption(), None);
    assert_eq!(follower.metrics.segments_damaged.load(Relaxed), 0);
    follower.assert_survives_crash(SEED);
}

#[tokio::test]
async fn purge_frees_the_backlog_and_its_checkpoint() {
    let queue = Feature::Annotations.queue();
    let (mut follower, _) = with_checkpointed_backlog(Feature::Annotations, 50, 100);
    let below = follower.logs().end(queue);
    follower.commit(queue, &Record::Purge { below, held: Vec::new() });
    follower.carry_unrelated_traffic(5);
    let live_bytes = follower.metrics.live_bytes.load(Relaxed);
    assert!(live_bytes < 1_000, "{live_bytes} bytes are live");
}

/// Gives each feature's queue `backlog` messages. Returns the bytes that unrelated traffic and a
/// trickle through those queues then write.
fn written_beside_backlogs(backlog: u64) -> u64 {
    let mut queues = FEATURES.map(Feature::queue).to_vec();
    queues.push(BUSY);
    let mut follower = Follower::of(&queues);
    let mut rng = SplitMix64(SEED);
    for _ in 0..backlog / 20 {
        for feature in FEATURES {
            follower.publish(&mut rng, feature, 20);
        }
        follower.run(2);
    }
    assert_stops_writing(&mut follower);
    let before = follower.written();
    for round in 1..=60 {
        for feature in FEATURES {
            follower.publish(&mut rng, feature, 1);
            follower.consume(&mut rng, feature);
        }
        follower.carry_unrelated_traffic(1);
        let used = follower.metrics.disk_bytes.load(Relaxed);
        let live = follower.metrics.live_bytes.load(Relaxed);
        assert!(used <= 2 * live + DEAD_BYTES_MAX + 10 * SEGMENT_BYTES, "{used} for {live} live");
        if round % 20 == 0 {
            follower.assert_survives_crash(round);
        }
    }
    assert_stops_writing(&mut follower);
    let amplification = follower.metrics.write_amplification();
    assert!(amplification > 1.0 && amplification < 2.0, "{amplification} with {backlog}");
    follower.written() - before
}

/// A backlog of `batches` with `count` messages each.
fn with_checkpointed_backlog(feature: Feature, batches: u32, count: u64) -> (Follower, SplitMix64) {
    let mut follower = Follower::of(&[feature.queue(), BUSY]);
    let mut rng = SplitMix64(SEED);
    for _ in 0..batches {
        follower.publish(&mut rng, feature, count);
        follower.run(1);
    }
    follower.checkpoint(feature.queue());
    follower.run(2);
    (follower, rng)
}

fn assert_stops_writing(follower: &mut Follower) {
    follower.run(100);
    let written = follower.written();
    follower.run(300);
    assert_eq!(follower.written(), written, "the idle journal still writes");
}
