//! Tests of the journal's guarantees, mostly on an in-memory disk that can crash.

mod basics;
mod cold;
mod compaction;
mod corruption;
mod crashes;
mod early_reuse;
mod entry_lists;
mod failed_sync;
mod fixture;
mod full_disk;
mod identity;
mod limits;
mod manifest;
mod preparation;
mod real;
mod rollback;
mod scrubbing;
mod spans;
mod steps;
mod workload;
