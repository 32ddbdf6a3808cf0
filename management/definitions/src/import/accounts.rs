//! Planning users and their permissions.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{
    Account, AccountUpdate, Grant, ManageError, Put, Secret, TopicPermission, UserName, tag,
};
use bellwether_client::{Client, VirtualHost};
use futures::future::join_all;

use super::{Existing, Login, Operation, Planner, Stage, Step, flagged};
use crate::cluster::Error;
use crate::document::Topics;
use crate::grant;
use crate::report::{Kind, Object};
use crate::user::{GUEST, User};

/// Plain passwords that are hashed at once. Each keeps a core busy.
const HASHING_CONCURRENCY: usize = 2;

impl Planner {
    /// Returns two stages: the other users, then the importing user.
    pub(super) async fn plan_accounts(
        &mut self,
        client: &Client,
        users: BTreeMap<UserName, User>,
        grants: BTreeMap<(UserName, VirtualHost), Grant>,
        topics: Topics,
    ) -> Result<Vec<Stage>, Error> {
        if users.is_empty() && grants.is_empty() && topics.is_empty() {
            return Ok(Vec::new());
        }
        let found = read_accounts(client, !users.is_empty()).await?;
        let own_name = match &self.login {
            Login::Http(name) => Some(name.clone()),
            Login::Native => self.importer.as_ref().map(|own| own.user.clone()),
        };
        let mut chains: BTreeMap<UserName, Vec<Step>> = BTreeMap::new();
        for batch in Vec::from_iter(users.values()).chunks(HASHING_CONCURRENCY) {
            let updates =
                join_all(batch.iter().map(|user| user.update(found.get(&user.name)))).await;
            for (user, update) in batch.iter().zip(updates) {
                let step = self.plan_user(&user.name, update, found.get(&user.name));
                chains.entry(user.name.clone()).or_default().extend(step);
            }
        }
        // Restrictions come before the permissions that they restrict.
        for ((user, _), wanted) in topics {
            let step = self.plan_topic(&user, wanted, found.get(&user), users.contains_key(&user));
            chains.entry(user).or_default().extend(step);
        }
        for ((user, _), wanted) in grants {
            let step = self.plan_grant(&user, wanted, found.get(&user), users.contains_key(&user));
            chains.entry(user).or_default().extend(step);
        }
        let mut own = own_name.and_then(|name| chains.remove(&name)).unwrap_or_default();
        if self.importer.is_some() {
            own.sort_by_key(|step| step.object.kind == Kind::User);
        }
        let stages = vec![chains.into_values().collect(), vec![own]];
        let steps = Vec::from_iter(stages.iter().flatten().flatten());
        self.checks.ask_broker(client, &steps).await?;
        Ok(stages)
    }

    fn plan_user(
        &mut self,
        name: &UserName,
        update: Result<AccountUpdate, ManageError>,
        current: Option<&Account>,
    ) -> Option<Step> {
        let object = Object::new(Kind::User, None, name);
        let mut update =
            update.map_err(|error| self.checks.problems.push(format!("{object}: {error}"))).ok()?;
        let Some(current) = current else {
            if update.loopback_only == Some(true) {
                self.report.notes.push(object.clone().remark("it logs in from loopback only"));
            }
            return Some(self.create(object, Operation::Put(Put::Account(update))));
        };
        restrict_guest(&mut update, current);
        if self.is_importer(name) {
            self.protect_importer(&object, &mut update, current);
        } else {
            // The importing administrator remains, or the cluster needs no login.
            update.force = true;
        }
        self.report.depend_on(&(&current.tags, &current.limits, current.loopback_only));
        let differences = differences(&update, current);
        if differences.contains(&"limits") {
            let present = current.limits.iter().map(|(name, max)| (name, *max));
            let is_named = |name: &str| update.limits.iter().any(|(named, _)| named == name);
            self.note_kept_limits(object.clone(), present, is_named);
        }
        self.replace(object, &differences, Put::Account(update))
    }

    /// Takes out of `update` whatever would lock out the importing administrator.
    fn protect_importer(&mut self, object: &Object, update: &mut AccountUpdate, current: &Account) {
        let asked = differences(update, current);
        if self.existing == Existing::Refuse {
            *update = AccountUpdate::new(update.user.clone());
        }
        let accepts_hash = self.login != Login::Native;
        let is_usable =
            |secret: &Secret| secret.scram.is_some() || (accepts_hash && secret.hash.is_some());
        update.secret.take_if(|secret| !is_usable(secret));
        update.tags.take_if(|tags| !tags.iter().any(|one| one == tag::ADMINISTRATOR));
        // A password that is meant for loopback only must not come to work from elsewhere.
        if update.loopback_only.take_if(|is_restricted| *is_restricted).is_some()
            && !current.loopback_only
        {
            update.secret = None;
        }
        let applied = differences(update, current);
        let kept: Vec<&str> = asked.into_iter().filter(|one| !applied.contains(one)).collect();
        if !kept.is_empty() {
            let text = format!("the importing user keeps its own {}", kept.join(", "));
            self.report.notes.push(object.clone().remark(text));
        }
    }

    fn plan_grant(
        &mut self,
        user: &UserName,
        wanted: Grant,
        account: Option<&Account>,
        is_in_file: bool,
    ) -> Option<Step> {
        let object = Object::new(Kind::Permission, Some(&wanted.virtual_host), user);
        self.require_user(&object, account.is_some() || is_in_file)?;
        let put = Put::Grant(user.clone(), wanted.clone());
        let Some(current) = account.and_then(|account| account.grant(&wanted.virtual_host)) else {
            return Some(self.create(object, Operation::Put(put)));
        };
        self.report.depend_on(current);
        let (new, old) = (grant::shown(&wanted), grant::shown(current));
        let is_other_rule = wanted.rabbitmq.is_some() != current.rabbitmq.is_some();
        let differences = flagged([
            ("configure", new.configure != old.configure),
            ("write", new.write != old.write),
            ("read", new.read != old.read),
            // The two rules agree for a user that may write everywhere or nowhere.
            (
                "the rule for the default exchange",
                is_other_rule && ![".*", ""].contains(&&*new.write),
            ),
        ]);
        self.replace(object, &differences, put)
    }

    fn plan_topic(
        &mut self,
        user: &UserName,
        wanted: TopicPermission,
        account: Option<&Account>,
        is_in_file: bool,
    ) -> Option<Step> {
        let name = format!("{user} on {}", wanted.exchange);
        let object = Object::new(Kind::TopicPermission, Some(&wanted.virtual_host), name);
        self.require_user(&object, account.is_some() || is_in_file)?;
        let mut present = account.into_iter().flat_map(|account| &account.topics);
        let differences = present.find(|one| one.key() == wanted.key()).map(|current| {
            self.report.depend_on(&current.rabbitmq);
            let (new, old) = (&wanted.rabbitmq, &current.rabbitmq);
            flagged([("write", new.0 != old.0), ("read", new.1 != old.1)])
        });
        let mut update = AccountUpdate::new(user.clone());
        update.set_topics.push(wanted);
        match differences {
            None => Some(self.create(object, Operation::Put(Put::Account(update)))),
            Some(differences) => self.replace(object, &differences, Put::Account(update)),
        }
    }

    fn require_user(&mut self, object: &Object, exists: bool) -> Option<()> {
        if !exists {
            self.checks
                .problems
                .push(format!("{object}: the user is in neither the file nor the cluster"));
        }
        exists.then_some(())
    }

    fn is_importer(&self, name: &UserName) -> bool {
        self.importer.as_ref().is_some_and(|importer| importer.user == *name)
    }
}

/// The file's password for `guest` is probably the public one, even if the present one is not.
fn restrict_guest(update: &mut AccountUpdate, current: &Account) {
    let is_new_password = update.secret.is_some() && update.secret != current.secret;
    // An operator who admits the public password from anywhere has already accepted that risk.
    let is_public = || current.secret.as_ref().is_some_and(|secret| secret.verify_password(GUEST));
    if update.user.as_str() == GUEST && is_new_password && !is_public() {
        update.loopback_only.get_or_insert(true);
    }
}

/// Without their secrets, passwords cannot be compared. That matters only for users that exist.
async fn read_accounts(
    client: &Client,
    secrets: bool,
) -> Result<BTreeMap<UserName, Account>, Error> {
    let accounts = match client.accounts(secrets).await {
        Err(error) if secrets && matches!(Error::from(error.clone()), Error::Refused(_)) => {
            client.accounts(false).await?
        }
        listed => listed?,
    };
    Ok(accounts.into_iter().map(|account| (account.user.clone(), account)).collect())
}

fn differences(update: &AccountUpdate, current: &Account) -> Vec<&'static str> {
    let is_hidden = current.has_password && current.secret.is_none();
    let stored = current.secret.clone().unwrap_or_default();
    let sorted = |tags: &[String]| tags.iter().cloned().collect::<BTreeSet<_>>();
    let limits = BTreeMap::from_iter(current.limits.iter().cloned());
    flagged([
        ("password (compared only over TLS or loopback)", is_hidden && update.secret.is_some()),
        ("password", !is_hidden && update.secret.as_ref().is_some_and(|it| *it != stored)),
        ("tags", update.tags.as_ref().is_some_and(|tags| sorted(tags) != sorted(&current.tags))),
        ("loopback_only", update.loopback_only.is_some_and(|it| it != current.loopback_only)),
        ("limits", update.limits.iter().any(|(name, max)| limits.get(name) != max.as_ref())),
    ])
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::secret::{HashAlgorithm, PasswordHash};

    use super::*;

    fn secret(password: &str) -> Option<Secret> {
        Some(PasswordHash::of(HashAlgorithm::Sha256, [0; 4], password).into())
    }

    /// What an import of `password` does to a `guest` who may log in from anywhere.
    fn planned(password: &str, is_importer: bool) -> Option<AccountUpdate> {
        let name = UserName::new(GUEST).unwrap();
        let mut current = Account::new(name.clone());
        let mut update = AccountUpdate::new(name.clone());
        (current.has_password, current.secret) = (true, secret("private"));
        update.secret = secret(password);
        let (existing, login) = (Existing::Replace, Login::Http(name.clone()));
        let importer = is_importer.then(|| current.clone());
        let (report, checks) = Default::default();
        let mut planner = Planner { existing, login, importer, report, checks };
        match planner.plan_user(&name, Ok(update), Some(&current))?.operation {
            Operation::Put(Put::Account(update)) => Some(update),
            _ => panic!("a user is changed with a put"),
        }
    }

    #[test]
    fn an_imported_password_for_an_existing_guest_never_works_remotely() {
        assert_eq!(planned("guest", false).unwrap().loopback_only, Some(true));
        assert!(planned("guest", true).is_none());
        assert!(planned("private", false).is_none());
    }
}
