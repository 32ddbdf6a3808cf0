//! Users and permissions: the stored records, the allowed changes, and permission patterns. Brokers
//! apply changes for administrators, and the CLI applies them directly for anyone with write access
//! to the ensemble.

mod change;
mod json;
mod name_search;
mod old_password;
mod pattern;
pub mod rabbitmq_pattern;
mod record;

pub use change::{ApplyError, UserChange, UserError, apply, check_tags};
pub use name_search::NameSearch;
pub use pattern::{InvalidPattern, PATTERN_BYTES_MAX, Pattern};
pub use record::{LoginRecord, UserRecord};
