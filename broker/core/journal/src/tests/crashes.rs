//! Crash recovery. The tests cut the power at every sync of a workload and during every disk call,
//! and take disk images that keep arbitrary parts of the unsynced writes. The recovered journal
//! must equal its state after exactly one step, include everything reported durable, and accept new
//! writes.

use std::ops::Range;

use super::fixture::{Fixture, config};
use super::workload::{Model, Workload, matches_one_of};
use crate::JournalConfig;
use crate::disk::crash::{CrashDisk, CrashMode};

/// Small segments and no allowance for dead bytes keep the compactor running.
fn busy() -> JournalConfig {
    JournalConfig { segment_bytes: 24 * 1024, dead_bytes_max: 0, cache_bytes: 4096, ..config() }
}

/// Runs a workload until the disk loses power, then checks `images` possible disk images.
fn crash(seed: u64, disk: CrashDisk, steps: u64, images: u64) {
    let Ok(fixture) = Fixture::try_on(disk.clone(), busy()) else {
        // The power failed during startup. The journal must still open.
        for image in 0..images {
            Fixture::on(disk.image(image), busy());
        }
        return;
    };
    let mut workload = Workload::new(fixture, seed);
    workload.run(steps);
    workload.fixture.stop();
    let durable = workload.durable;
    for image in 0..images {
        let after = disk.image(image);
        let fixture = Fixture::on(after, busy());
        if let Err(what) = matches_one_of(&fixture, &workload.models[durable..]) {
            panic!("seed {seed}, image {image} after {} syncs:\n{what}", disk.syncs());
        }
    }
}

#[test]
fn the_journal_recovers_from_power_loss_at_any_sync() {
    for crash_at in 1..130 {
        crash(7, CrashDisk::crashing_at(crash_at), 100, 4);
    }
}

#[test]
fn random_workloads_recover_from_a_crash() {
    for seed in 0..100 {
        let crash_at = 20 + (seed * 37) % 400;
        crash(seed, CrashDisk::crashing_at(crash_at), 250, 3);
    }
}

#[test]
fn a_crash_during_recovery_changes_nothing() {
    for seed in 0..40 {
        let disk = CrashDisk::crashing_at(30 + seed * 5);
        let fixture = Fixture::try_on(disk.clone(), busy()).expect("the crash follows the opening");
        let mut workload = Workload::new(fixture, 1000 + seed);
        workload.run(200);
        workload.fixture.stop();
        for syncs in 1..6 {
            let again = disk.image(2 + seed);
            again.crash_after(syncs);
            match Fixture::try_on(again.clone(), busy()) {
                Ok(mut fixture) => fixture.stop(),
                Err(error) => assert!(error.to_string().contains("power"), "{error}"),
            }
            let fixture = Fixture::on(again.image(seed + syncs), busy());
            let held = matches_one_of(&fixture, &workload.models[workload.durable..]);
            assert!(held.is_ok(), "seed {seed}, syncs {syncs}: {held:?}");
        }
    }
}

#[test]
fn the_journal_matches_the_model_after_a_clean_shutdown() {
    for seed in 0..20 {
        let disk = CrashDisk::default();
        let mut workload = Workload::new(Fixture::on(disk.clone(), busy()), seed);
        workload.run(600);
        workload.fixture.stop();
        let fixture = Fixture::on(disk.restarted(), busy());
        let last = &workload.models[workload.models.len() - 1..];
        let held = matches_one_of(&fixture, last);
        assert!(held.is_ok(), "seed {seed}: {held:?}");
    }
}

/// Cuts the power during each disk call of a workload in turn. The images keep none, all, or a part
/// of the unsynced writes.
fn crash_in_every_call(seed: u64, loss: CrashMode) {
    let undisturbed = CrashDisk::default();
    let mut workload = Workload::new(Fixture::on(undisturbed.clone(), busy()), seed);
    workload.run(CALLS_STEPS);
    workload.fixture.stop();
    // Group commit depends on thread timing, so the number of calls varies between runs.
    for call in 1..undisturbed.calls() {
        let disk = CrashDisk::crashing_in_call(call);
        let Ok(fixture) = Fixture::try_on(disk.clone(), busy()) else {
            for image in 0..4 {
                Fixture::on(disk.image_after(loss, image + call), busy());
            }
            continue;
        };
        let mut workload = Workload::new(fixture, seed);
        workload.run(CALLS_STEPS);
        workload.fixture.stop();
        for image in [0, 1, 2 * call, 2 * call + 1] {
            let what = format!("seed {seed}, {loss:?}, image {image} after call {call}");
            let fixture = Fixture::on(disk.image_after(loss, image), busy());
            match matches_one_of(&fixture, &workload.models[workload.durable..]) {
                Ok(model) if image > 1 => check_resumes(fixture, call, model, &what),
                Ok(_) => {}
                Err(why) => panic!("{what}:\n{why}"),
            }
        }
    }
}

/// The length of a workload that is rerun once for each of its roughly 150 disk calls.
const CALLS_STEPS: u64 = 30;

/// Checks that a recovered journal accepts more writes and keeps them.
fn check_resumes(fixture: Fixture, seed: u64, model: &Model, what: &str) {
    let disk = fixture.disk.clone();
    let mut workload = Workload::resumed(fixture, seed, model);
    workload.run(5);
    workload.fixture.stop();
    let fixture = Fixture::on(disk.restarted(), busy());
    let held = matches_one_of(&fixture, &workload.models[workload.models.len() - 1..]);
    assert!(held.is_ok(), "{what}, after resuming: {held:?}");
}

#[test]
fn the_journal_recovers_from_lost_sectors_in_any_disk_call() {
    crash_in_every_call(11, CrashMode::Sectors);
}

#[test]
fn the_journal_recovers_from_torn_sectors_in_any_disk_call() {
    crash_in_every_call(12, CrashMode::Torn);
}

#[test]
fn the_journal_recovers_from_reordered_page_writes() {
    crash_in_every_call(13, CrashMode::Pages);
}

/// Runs all crash modes on one more workload by default. To choose others:
/// `JOURNAL_CRASH_SEEDS=100..200 cargo test -p bellwether-journal every_call`.
#[test]
fn selected_workloads_recover_from_a_crash_in_every_call() {
    for seed in seeds("JOURNAL_CRASH_SEEDS", "2026..2027") {
        for loss in [CrashMode::Sectors, CrashMode::Torn, CrashMode::Pages] {
            crash_in_every_call(seed, loss);
        }
    }
}

fn seeds(variable: &str, default: &str) -> Range<u64> {
    let range = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let (from, to) = range.split_once("..").unwrap_or_else(|| panic!("{variable} is FROM..TO"));
    from.parse().unwrap()..to.parse().unwrap()
}

/// Crashes a few more workloads at a sync by default. To choose others:
/// `JOURNAL_SEEDS=1000..2000 cargo test -p bellwether-journal seeds`.
#[test]
fn the_journal_recovers_for_the_selected_seeds() {
    for seed in seeds("JOURNAL_SEEDS", "1000..1008") {
        crash(seed, CrashDisk::crashing_at(5 + (seed * 37) % 700), 400, 6);
    }
}
