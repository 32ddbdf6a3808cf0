//! One look-up from start to end, on a connection of its own to the first server that answers.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use bellwether_protocol::names::UserName;
use futures::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::dn::Dn;
use super::groups::GroupScopes;
use super::queue::LookUpQueue;
use super::search::Schema;
use super::session::{SearchAccount, Session, unavailable};
use super::transport::Server;
use crate::network::Network;
use crate::outage::Outage;
use crate::settings::{self, LdapSettings};
use crate::{Explanation, Identity, LoginError, ProviderKind};

pub(super) struct Directory {
    pub queue: LookUpQueue,
    servers: Vec<Server>,
    /// The index of the server to try first.
    preferred: AtomicUsize,
    network: Network,
    account: SearchAccount,
    schema: Schema,
    scopes: GroupScopes,
    recheck: Duration,
    grace: Duration,
}

impl Directory {
    pub fn open(settings: &LdapSettings, files: &Path) -> Result<Directory, String> {
        let servers = Server::parse_all(settings)?;
        let uses_tls = servers.iter().any(Server::uses_tls);
        let limit = settings::timeout(settings.timeout.as_deref())?;
        let recheck = settings.recheck.as_deref().unwrap_or("1m");
        let grace = settings.outage_grace.as_deref().unwrap_or("15m");
        Ok(Directory {
            queue: LookUpQueue::new(Outage::new(ProviderKind::Ldap, limit)),
            servers,
            preferred: AtomicUsize::new(0),
            account: SearchAccount::open(settings, files)?,
            schema: Schema::new(settings)?,
            scopes: GroupScopes::new(settings)?,
            recheck: settings::duration("recheck", recheck, 1..=86_400)?,
            grace: settings::duration("outage-grace", grace, 0..=604_800)?,
            network: Network::open(settings.tls_ca.as_deref(), files, uses_tls, limit)?,
        })
    }

    /// Finds a user's rights, after checking the password if there is one.
    pub async fn look_up(
        &self,
        name: &UserName,
        password: Option<&str>,
    ) -> Result<Explanation, LoginError> {
        let began = Instant::now();
        let deadline = began + self.network.timeout;
        let result = match self.connect().await {
            Ok((index, mut session)) => {
                let left = deadline.saturating_duration_since(Instant::now());
                let result = guarded(left, self.query(&mut session, name, password)).await;
                let failed = result.is_err();
                self.preferred.store((index + usize::from(failed)) % self.servers.len(), Relaxed);
                result.unwrap_or_else(|why| {
                    Err(unavailable(format!("{}: {why}", self.servers[index])))
                })
            }
            Err(error) => Err(error),
        };
        self.queue.outage.record(began, &result);
        result
    }

    /// Each server gets an equal share of the timeout, so that a silent one leaves time for the next.
    async fn connect(&self) -> Result<(usize, Session), LoginError> {
        let first = self.preferred.load(Relaxed);
        let count = self.servers.len();
        let share = self.network.timeout.div_f64(count as f64);
        let mut failures = Vec::new();
        for index in (first..count).chain(0..first) {
            let server = &self.servers[index];
            match guarded(share, Session::open(&self.network, server, &self.account)).await {
                Ok(session) => return Ok((index, session?)),
                Err(why) => failures.push(format!("{server}: {why}")),
            }
        }
        Err(unavailable(failures.join("; ")))
    }

    async fn query(
        &self,
        session: &mut Session,
        name: &UserName,
        password: Option<&str>,
    ) -> Result<Explanation, LoginError> {
        let (subject, name) = self.identify(session, name, password).await?;
        let groups = self.schema.find_groups(session, &subject).await?;
        let mapped = self.scopes.map(&name, groups);
        let identity = Identity {
            service: None,
            provider: ProviderKind::Ldap,
            name,
            subject,
            grants: Arc::new(mapped.grants),
            expires_at: SystemTime::now() + self.recheck + self.network.timeout + self.grace,
            recheck_at: Some(Instant::now() + self.recheck),
        };
        Ok(Explanation { identity, used: mapped.used, ignored: mapped.ignored })
    }

    /// Checks the password, and returns the user's DN and name.
    async fn identify(
        &self,
        session: &mut Session,
        name: &UserName,
        password: Option<&str>,
    ) -> Result<(String, UserName), LoginError> {
        let Some(password) = password else { return self.schema.find_user(session, name).await };
        let bound = self.schema.pattern.as_ref().map(|pattern| pattern.fill(name)).transpose()?;
        if let Some(bound) = &bound {
            session.bind_as_user(bound, password).await?;
            session.bind_for_search(&self.account).await?;
        }
        let found = self.schema.find_user(session, name).await;
        if matches!(found, Err(LoginError::WrongCredentials(_))) {
            // An unknown user takes as many round trips as a wrong password.
            session.bind_for_search(&self.account).await?;
        }
        let (dn, name) = found?;
        // The pattern and the search may lead to two people, and the rights come from the second.
        if !bound.is_some_and(|bound| is_same_entry(&bound, &dn)) {
            session.bind_as_user(&dn, password).await?;
            session.bind_for_search(&self.account).await?;
        }
        Ok((dn, name))
    }
}

fn is_same_entry(one: &str, other: &str) -> bool {
    one == other || Dn::parse(one).is_some_and(|one| Some(one) == Dn::parse(other))
}

/// Separates a server's failure, the outer error, from its answer. `ldap3` panics on some malformed
/// responses.
async fn guarded<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, LoginError>>,
) -> Result<Result<T, LoginError>, String> {
    match timeout(limit, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(Err(LoginError::Unavailable { detail, .. }))) => Err(detail),
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) => Err("it sent a malformed response".into()),
        Err(_) => Err(format!("it did not answer within {limit:.1?}")),
    }
}
