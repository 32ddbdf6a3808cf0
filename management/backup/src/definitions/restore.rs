//! The stages of a definitions restore: compare, check, create the objects, and restore the users.

use bellwether_client::Client;
use bellwether_definitions::Error;
use bellwether_definitions::policy_effect::Loss;

use super::document::Definitions;
use super::plan::{Plan, conflict_message, plan};
use super::steps::Steps;
use super::{apply, built_in, pauses, placements, preflight, read_cluster, stopped_links};
use crate::users::{self, UserAction};
use crate::{Failure, RestoreOptions};

/// A planned restore. It leaves out the objects that conflict.
pub struct Planned<'a> {
    options: RestoreOptions<'a>,
    client: &'a Client,
    wanted: Definitions,
    found: Definitions,
    pub plan: Plan,
    /// One for each stopped link, and each queue whose placement or pause differs from the backup's.
    pub warnings: Vec<String>,
}

impl<'a> Planned<'a> {
    /// Compares the backup with the client's virtual host, and its users with the cluster's.
    pub async fn new(
        options: RestoreOptions<'a>,
        client: &'a Client,
        wanted: &'a Definitions,
    ) -> Result<Planned<'a>, Failure> {
        let planned = Planned::compare(options, client, wanted).await?;
        planned.refuse_conflicts()?;
        Ok(planned)
    }

    /// Like [`Planned::new`], but accepts conflicts.
    pub async fn compare(
        options: RestoreOptions<'a>,
        client: &'a Client,
        wanted: &'a Definitions,
    ) -> Result<Planned<'a>, Failure> {
        let found = read_cluster(client, options.console).await?;
        let mut wanted = wanted.clone();
        let remarks = built_in::reset_retyped(&mut wanted, &found)?;
        if wanted.cluster.is_some() {
            stopped_links::stop_if_foreign(&mut wanted, &client.cluster_id().await?.to_string());
        }
        let mut plan = plan(&wanted, &found);
        plan.remarks.extend(remarks);
        if let Some(wanted) = &wanted.users {
            let in_file =
                |why: String| Failure::Usage(format!("{}: {why}", options.path.display()));
            let found = users::read(client).await?;
            plan.users = users::plan(wanted, &found).map_err(in_file)?;
            let ordered = users::order(&mut plan.users, &found, options.user);
            if !options.replace {
                let differences = plan.users.iter().filter_map(UserAction::difference);
                let advised = |reason| format!("{reason} (pass --replace to overwrite the user)");
                plan.differences.extend(differences.map(advised));
            }
            if let Err(lockout) = ordered {
                plan.differences.insert(0, lockout);
                plan.users.clear();
            }
        }
        let placed = wanted.placements.keys().filter(|name| found.queues.contains_key(*name));
        let placed = placed.cloned().collect();
        let mut warnings = stopped_links::warnings(&plan, client.virtual_host().as_str());
        for (name, here) in placements::read(client, placed).await? {
            let saved = &wanted.placements[&name];
            if here != *saved {
                warnings.push(saved.difference(&name, &here, "a restore moves no existing queue"));
            }
        }
        if !wanted.paused.is_empty() {
            for name in wanted.paused.difference(&pauses::read(client).await?) {
                if found.queues.contains_key(name) {
                    warnings.push(pauses::difference(name, "a restore pauses no existing queue"));
                }
            }
        }
        Ok(Planned { options, client, wanted, found, plan, warnings })
    }

    pub fn conflicts(&self) -> &[String] {
        &self.plan.differences
    }

    pub fn refuse_conflicts(&self) -> Result<(), Failure> {
        match self.conflicts() {
            [] => Ok(()),
            conflicts => Err(Failure::NotDone(conflict_message(conflicts))),
        }
    }

    /// Fails if the cluster would refuse a part. Declarations are checked only if `may_declare`.
    pub async fn check(&mut self, may_declare: bool) -> Result<(), Failure> {
        let Planned { options, client, wanted, found, plan, .. } = self;
        preflight::check(*options, client, plan, wanted, found, may_declare).await
    }

    /// What [`Planned::create`] would destroy. Cheaper than [`Planned::check`].
    pub async fn loss(&self) -> Result<Loss, Failure> {
        let mut steps = Steps::of(&self.plan, &self.wanted, self.client)?;
        match steps.batch_policies(self.client).await {
            Ok((loss, _)) => Ok(loss),
            // The checks of `create` refuse the same, and list it with all other problems.
            Err(Error::Refused(_)) => Ok(Loss::default()),
            Err(error) => Err(error.into()),
        }
    }

    pub fn report_remarks(&self) {
        let console = self.options.console;
        self.plan.remarks.iter().for_each(|remark| console.notice(remark));
        self.warnings.iter().for_each(|warning| console.warning(warning));
    }

    /// Checks and creates everything but the users.
    pub async fn create(&mut self) -> Result<(), Failure> {
        self.check(true).await?;
        let Planned { options, client, wanted, plan, warnings, .. } = self;
        plan.remarks.iter().for_each(|remark| options.console.notice(remark));
        let applied = apply::apply(client, plan, wanted, warnings, options.console).await;
        warnings.iter().for_each(|warning| options.console.warning(warning));
        applied
    }

    /// Comes last, because a new password closes the client's connections.
    pub async fn restore_users(&self) -> Result<(), Failure> {
        for user in &self.plan.users {
            user.apply(self.client).await?;
        }
        Ok(())
    }
}
