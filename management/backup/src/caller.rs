//! What a backup or a restore needs from the program that runs it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bellwether_client::admin::UserName;
use futures::future::BoxFuture;

use crate::Failure;

/// Tells the operator what is happening.
pub trait Console: Sync {
    fn notice(&self, text: &str);

    fn warning(&self, text: &str) {
        self.notice(&format!("warning: {text}"));
    }

    /// Starts to count the messages that are `what`, such as "restored".
    fn meter(&self, what: &'static str, total: Option<u64>) -> Box<dyn Meter>;
}

/// Shows progress until it is dropped.
pub trait Meter: Send {
    fn add(&mut self, messages: u64);
}

/// The operator's requests to stop, such as signals.
pub trait Interrupts: Send {
    fn next_interrupt(&mut self) -> BoxFuture<'_, ()>;
}

/// Which cluster-wide settings brokers accept.
pub trait SettingRules: Sync {
    fn is_changeable(&self, key: &str) -> bool;

    /// Why `key` cannot have `value` in a cluster with the settings `others`, if it cannot.
    fn check(&self, others: BTreeMap<String, String>, key: &str, value: &str)
    -> Result<(), String>;
}

/// How to restore, and where to report.
#[derive(Clone, Copy)]
pub struct RestoreOptions<'a> {
    /// The backup's file or directory.
    pub path: &'a Path,
    /// The user that the clients log in as.
    pub user: Option<&'a UserName>,
    /// Whether users that differ from the backup are overwritten.
    pub replace: bool,
    /// Whether messages may be added to queues that have some.
    pub append: bool,
    /// How long a queue may confirm nothing.
    pub timeout: Duration,
    pub setting_rules: &'a dyn SettingRules,
    pub console: &'a dyn Console,
}

impl dyn Interrupts + '_ {
    /// Awaits `work`, unless an interrupt arrives first.
    pub(crate) async fn interruptible<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            () = self.next_interrupt() => Err(Failure::Interrupted),
            result = work => result,
        }
    }
}
