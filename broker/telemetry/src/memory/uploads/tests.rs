//! Tests of how uploads share their pool.

use bellwether_protocol::ids::QueueId;

use super::super::{MEMORY_LIMIT_MIN, PoolLimits, SpaceWait};
use super::*;

const LARGEST: u64 = 16 * MIB + 65_536;

fn smallest_broker() -> Arc<Metrics> {
    let metrics = Arc::<Metrics>::default();
    metrics.memory.set_limits(PoolLimits::split(MEMORY_LIMIT_MIN, MIB, MIB));
    metrics
}

fn upload(metrics: &Arc<Metrics>, host: &str) -> Upload {
    Uploader::in_host(metrics, &VirtualHost::new(host).unwrap()).begin()
}

fn slow_upload(metrics: &Arc<Metrics>, host: &str) -> Upload {
    let mut slow = upload(metrics, host);
    slow.read_time = Duration::from_mins(10);
    slow
}

/// Uploads of one size that fill the pool without an overdraft.
fn fill(metrics: &Arc<Metrics>, host: &str, bytes: u64) -> Vec<Upload> {
    let grown = std::iter::repeat_with(|| {
        let mut next = upload(metrics, host);
        assert!(next.grow(bytes, bytes));
        next
    });
    grown.take_while(|next| !next.is_overdrawn()).collect()
}

fn fits(mut upload: Upload, bytes: u64) -> bool {
    upload.grow(bytes, bytes) && !upload.is_overdrawn()
}

#[test]
fn virtual_host_leaves_room_for_the_largest_upload_of_another_and_for_smaller_ones_of_its_own() {
    for bytes in [LARGEST, 4 * MIB] {
        let metrics = smallest_broker();
        let studio = fill(&metrics, "studio", bytes);
        assert!(studio.len() >= 2);
        assert!(fits(upload(&metrics, "studio"), 200_000));
        assert!(fits(upload(&metrics, "shop"), LARGEST - MIB), "beside uploads of {bytes}");
        drop(studio);
        assert!(metrics.memory.uploads.ledger().hosts.is_empty());
        assert_eq!(metrics.memory.total(), 0);
    }
}

#[test]
fn an_announced_size_holds_no_memory() {
    let metrics = smallest_broker();
    let mut begun = [(); 100].map(|()| upload(&metrics, "studio"));
    assert!(begun.iter_mut().all(|one| one.grow(1_000, LARGEST)));
    assert_eq!(metrics.memory.total(), 100_000);
    assert!(fits(upload(&metrics, "studio"), LARGEST));
}

#[test]
fn one_fast_upload_of_a_virtual_host_goes_on_without_room() {
    let metrics = smallest_broker();
    let _full = fill(&metrics, "studio", LARGEST);
    let [mut first, mut second] = [(); 2].map(|()| upload(&metrics, "studio"));
    assert!(first.grow(LARGEST - 1, LARGEST) && first.is_overdrawn());
    assert!(!second.grow(LARGEST, LARGEST) && second.is_waiting());
    assert!(first.uploader.begin().grow(LARGEST, LARGEST), "its connection shares the turn");
    assert!(fits(upload(&metrics, "shop"), LARGEST), "an overdraft takes no room from others");
    drop(first);
    assert!(second.grow(LARGEST, LARGEST));
    drop(second);
    assert!(!metrics.memory.uploads.is_overdrawn());
    assert_eq!(metrics.memory.uploads.ledger().turns, [0, 0, 0]);
}

#[test]
fn a_fast_upload_does_not_wait_for_slow_ones() {
    let metrics = smallest_broker();
    let _full = fill(&metrics, "studio", MIB);
    let mut slow = slow_upload(&metrics, "studio");
    assert!(slow.grow(MIB, LARGEST) && slow.is_overdrawn());
    assert!(!slow_upload(&metrics, "studio").grow(MIB, LARGEST));

    let mut slowing = upload(&metrics, "studio");
    assert!(slowing.grow(MIB, LARGEST));
    slowing.read_time = slow.read_time;
    assert!(!slowing.grow(2 * MIB, LARGEST), "it has given up the turn of fast uploads");
    assert!(upload(&metrics, "studio").grow(LARGEST, LARGEST));
    drop(slow);
    assert!(slowing.grow(2 * MIB, LARGEST));
}

#[test]
fn an_upload_gives_up_its_turn_when_it_is_paused_or_fits_again() {
    let metrics = smallest_broker();
    let full = fill(&metrics, "studio", MIB);
    let [mut paused, mut next] = [(); 2].map(|()| upload(&metrics, "studio"));
    assert!(paused.grow(MIB, LARGEST) && !next.grow(MIB, LARGEST));
    paused.pause();
    assert!(next.grow(MIB, LARGEST) && !paused.grow(2 * MIB, LARGEST));
    drop(full);
    assert!(next.grow(2 * MIB, LARGEST) && paused.grow(2 * MIB, LARGEST));
    assert!(!metrics.memory.uploads.is_overdrawn());
    assert_eq!(metrics.memory.uploads.ledger().turns, [0, 0, 0]);
}

#[test]
fn many_virtual_hosts_cannot_all_overdraw() {
    let metrics = smallest_broker();
    let mut all: Vec<Upload> = (0..50).map(|n| upload(&metrics, &n.to_string())).collect();
    for one in &mut all {
        one.grow(LARGEST, LARGEST);
    }
    assert_eq!(all.iter().filter(|one| one.is_overdrawn()).count() as u64, TURNS_MIN);
}

#[test]
fn uploads_beside_waiting_publishes_take_turns_and_all_finish() {
    let metrics = Arc::<Metrics>::default();
    metrics.memory.set_limits(PoolLimits::split(128 * MIB, MIB, MIB));
    metrics.publish_bytes_in_flight.set(68 * MIB);
    let mut uploads = Vec::from_iter((0..8).map(|_| Uploader::new(&metrics).begin()));
    while !uploads.is_empty() {
        let mut has_grown = false;
        uploads.retain_mut(|one| {
            has_grown |= one.grow(one.bytes() + MIB / 4, 16 * MIB);
            one.bytes() < 16 * MIB
        });
        assert!(has_grown, "{} uploads wait for each other", uploads.len());
    }
}

#[test]
fn a_worker_passes_the_uploads_that_wait_at_the_reserve_for_its_full_queue() {
    let metrics = Arc::<Metrics>::default();
    metrics.memory.set_limits(PoolLimits::split(128 * MIB, MIB, MIB));
    metrics.publish_bytes_in_flight.set(90 * MIB);
    let full = SpaceWait::begin(&metrics, QueueId(uuid::Uuid::from_u128(1)));
    let (camera, worker) = (Uploader::new(&metrics), Uploader::new(&metrics));
    camera.set_for_full_queue(true);
    let (mut picture, mut result) = (camera.begin(), worker.begin());
    assert!(picture.grow(7 * MIB, 16 * MIB) && !picture.grow(8 * MIB, 16 * MIB));
    assert!(result.grow(8 * MIB, 16 * MIB) && result.grow(16 * MIB, 16 * MIB));
    drop(full);
    assert!(!worker.has_room_for(16 * MIB), "no worker can end a wait for a leader");
}
