//! The fuzz targets: one function per parser of external input, which accepts arbitrary bytes and
//! panics if an invariant is violated. `verification/fuzz/fuzz_targets` calls them with libFuzzer's
//! inputs, and `tests/replay.rs` with the files in `verification/fuzz/corpus` and
//! `verification/fuzz/regressions`.

mod amqp;
mod amqp10;
mod backups;
mod batches;
mod checkpoints;
mod choices;
mod frames;
mod journal;
mod login;
mod mqtt;
mod proxy_header;
mod queue_machine;
mod records;
mod segments;
mod settings;
mod stomp;
mod stream;

pub use amqp::amqp;
pub use amqp10::amqp10;
pub use backups::backups;
pub use batches::batches;
pub use checkpoints::checkpoints;
pub use frames::{broker_frames, client_frames, peer_frames};
pub use journal::journal;
pub use login::login;
pub use mqtt::mqtt;
pub use proxy_header::proxy_header;
pub use queue_machine::queue_machine;
pub use records::records;
pub use segments::segments;
pub use settings::settings;
pub use stomp::stomp;
pub use stream::stream;

/// A fuzz target.
pub struct Target {
    /// The name, which is also that of its corpus and regression directories.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
}

/// All targets.
pub const TARGETS: [Target; 18] = [
    Target { name: "amqp", run: amqp },
    Target { name: "amqp10", run: amqp10 },
    Target { name: "backups", run: backups },
    Target { name: "batches", run: batches },
    Target { name: "broker_frames", run: broker_frames },
    Target { name: "checkpoints", run: checkpoints },
    Target { name: "client_frames", run: client_frames },
    Target { name: "journal", run: journal },
    Target { name: "login", run: login },
    Target { name: "mqtt", run: mqtt },
    Target { name: "peer_frames", run: peer_frames },
    Target { name: "proxy_header", run: proxy_header },
    Target { name: "queue_machine", run: queue_machine },
    Target { name: "records", run: records },
    Target { name: "segments", run: segments },
    Target { name: "settings", run: settings },
    Target { name: "stomp", run: stomp },
    Target { name: "stream", run: stream },
];
