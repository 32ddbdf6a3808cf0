//! Planning the cluster's name. It only labels the cluster, so it never refuses an import.

use bellwether_client::Client;
use bellwether_client::admin::{DryRun, DryRunAnswer};

use super::{Existing, Operation, Planner, Step};
use crate::cluster::Error;
use crate::document::CLUSTER_NAME_SETTING;
use crate::report::{Action, Change, Kind, Object};

impl Planner {
    pub(super) async fn plan_cluster_name(
        &mut self,
        client: &Client,
        wanted: Option<String>,
    ) -> Result<Option<Step>, Error> {
        let Some(wanted) = wanted else { return Ok(None) };
        let object = Object::new(Kind::Other("global parameter"), None, "cluster_name");
        let question = DryRun::ChangeSetting { key: CLUSTER_NAME_SETTING.to_owned() };
        if !matches!(client.dry_run(question).await, Ok(DryRunAnswer::Accepted(_))) {
            self.report.notes.push(object.skipped("this broker does not accept a cluster name"));
            return Ok(None);
        }
        let action = match crate::cluster::name(client).await? {
            None => Action::Create,
            Some(present) if present == wanted => {
                self.report.unchanged += 1;
                return Ok(None);
            }
            Some(present) if self.existing == Existing::Refuse => {
                let text = format!("the cluster keeps its name {present:?}");
                self.report.notes.push(object.skipped(text));
                return Ok(None);
            }
            Some(_) => Action::Update,
        };
        let detail = (action == Action::Update).then(|| "value".to_owned());
        self.report.changes.push(Change { action, object: object.clone(), detail });
        let operation = Operation::Setting { key: CLUSTER_NAME_SETTING.to_owned(), value: wanted };
        Ok(Some(Step { object, operation }))
    }
}
