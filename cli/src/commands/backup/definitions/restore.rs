//! The stages of a definitions restore: compare, check, create the objects, and restore the users.

use std::path::Path;

use bellwether_client::{Client, UserName};

use super::document::Definitions;
use super::plan::{Plan, conflict_message, plan};
use super::{apply, built_in, pauses, placements, preflight, read_cluster};
use crate::commands::backup::RestoreArgs;
use crate::commands::backup::users::{self, UserAction};
use crate::commands::table::{print_notice, print_warning};
use crate::outcome::Failure;

/// A planned restore. It leaves out the objects that conflict.
pub struct Planned<'a> {
    client: &'a Client,
    wanted: Definitions,
    found: Definitions,
    pub(super) plan: Plan,
    /// One for each queue whose placement or pause differs from the backup's.
    pub warnings: Vec<String>,
}

impl<'a> Planned<'a> {
    /// Compares the backup with the client's virtual host, and its users with the cluster's.
    pub async fn new(
        args: &RestoreArgs,
        client: &'a Client,
        wanted: &'a Definitions,
    ) -> Result<Planned<'a>, Failure> {
        let user = args.client.login.user.as_ref();
        let planned = Planned::compare(&args.file, user, args.replace, client, wanted).await?;
        planned.refuse_conflicts()?;
        Ok(planned)
    }

    /// Like [`Planned::new`], but accepts conflicts. `user` is the client's login, and `replace`
    /// overwrites users that differ.
    pub async fn compare(
        file: &Path,
        user: Option<&UserName>,
        replace: bool,
        client: &'a Client,
        wanted: &'a Definitions,
    ) -> Result<Planned<'a>, Failure> {
        let found = read_cluster(client, client.virtual_host().as_str()).await?;
        let mut wanted = wanted.clone();
        let remarks = built_in::reset_retyped(&mut wanted, &found)?;
        let mut plan = plan(&wanted, &found);
        plan.remarks.extend(remarks);
        if let Some(wanted) = &wanted.users {
            let in_file = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
            let found = users::read(client).await?;
            plan.users = users::plan(wanted, &found).map_err(in_file)?;
            let ordered = users::order(&mut plan.users, &found, user);
            if !replace {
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
        let mut warnings = Vec::new();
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
        Ok(Planned { client, wanted, found, plan, warnings })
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
        preflight::check(self.client, &mut self.plan, &self.wanted, &self.found, may_declare).await
    }

    pub fn print_remarks(&self) {
        self.plan.remarks.iter().for_each(|remark| print_notice(remark));
        self.warnings.iter().for_each(|warning| print_warning(warning));
    }

    /// Checks and creates everything but the users.
    pub async fn create(&mut self) -> Result<(), Failure> {
        self.create_with(print_notice).await
    }

    /// Like [`Planned::create`], but passes the remarks to `report`.
    pub async fn create_with(&mut self, report: fn(&str)) -> Result<(), Failure> {
        self.check(true).await?;
        self.plan.remarks.iter().for_each(|remark| report(remark));
        let applied = apply::apply(self.client, &self.plan, &self.wanted, &mut self.warnings).await;
        self.warnings.iter().for_each(|warning| report(&format!("warning: {warning}")));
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
