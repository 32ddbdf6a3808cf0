//! Tests of the queue state machine.

mod backups;
mod boundaries;
mod browsing;
mod clock_offsets;
mod dead;
mod delivery_window;
mod expiry;
mod fixture;
mod forgotten;
mod groups;
mod groups_model;
mod guarantees;
mod lengths;
mod limits;
mod links;
mod model;
mod order;
mod priorities;
mod producers;
mod pulls;
mod reference_model;
mod retries;
mod schedules;
mod serving;
mod streams;
mod transfer_backlogs;
