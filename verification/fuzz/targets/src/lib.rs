//! What the fuzzers do: for everything that reads bytes from outside, a function that takes any bytes at all and panics when a
//! promise does not hold. `verification/fuzz/fuzz_targets` calls them with what libFuzzer draws, `tests/replay.rs` with the files of `verification/fuzz/corpus` and
//! `verification/fuzz/regressions`.

mod amqp;
mod backups;
mod batches;
mod checkpoints;
mod choices;
mod frames;
mod journal;
mod login;
mod queue_machine;
mod records;
mod segments;
mod settings;

pub use amqp::amqp;
pub use backups::backups;
pub use batches::batches;
pub use checkpoints::checkpoints;
pub use frames::{broker_frames, client_frames, peer_frames};
pub use journal::journal;
pub use login::login;
pub use queue_machine::queue_machine;
pub use records::records;
pub use segments::segments;
pub use settings::settings;

/// A target by name, as the folders of its corpus and its regressions are called.
pub struct Target {
    /// The name.
    pub name: &'static str,
    /// What it does with bytes.
    pub run: fn(&[u8]),
}

/// All of them.
pub const TARGETS: [Target; 13] = [
    Target { name: "amqp", run: amqp },
    Target { name: "backups", run: backups },
    Target { name: "batches", run: batches },
    Target { name: "broker_frames", run: broker_frames },
    Target { name: "checkpoints", run: checkpoints },
    Target { name: "client_frames", run: client_frames },
    Target { name: "journal", run: journal },
    Target { name: "login", run: login },
    Target { name: "peer_frames", run: peer_frames },
    Target { name: "queue_machine", run: queue_machine },
    Target { name: "records", run: records },
    Target { name: "segments", run: segments },
    Target { name: "settings", run: settings },
];
