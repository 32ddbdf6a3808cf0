//! Authorization of dry runs, which need the same permissions as the operations that they check.

use bellwether_protocol::client::{DryRun, Request};
use bellwether_protocol::error::ErrorBody;

use super::{Operation, Rights};

impl Rights {
    pub(super) fn check_dry_run(&self, dry_run: &DryRun) -> Result<(), ErrorBody> {
        self.check(&match dry_run.clone() {
            DryRun::DeclareQueue { queue, options, .. } => Request::DeclareQueue { queue, options },
            DryRun::DeclareExchange { exchange, options, .. } => {
                Request::DeclareExchange { exchange, options }
            }
            DryRun::Bind(binding) => Request::Bind(binding),
            DryRun::SetPolicy(policy) => Request::SetPolicy(policy),
            DryRun::ChangeSetting { key } => Request::ChangeSetting { key, value: None },
            DryRun::Publish(backlog) => {
                self.may_publish_to_queue(Operation::Write, backlog.queue.as_str())?;
                return self.may_read(&backlog.queue);
            }
        })
    }
}
