//! Applying a plan. Every step is idempotent, so an interrupted import can be run again.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bellwether_client::admin::{Account, Grant, Permissions, Put};
use bellwether_client::{Client, VirtualHost};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::{HostPlan, Import};
use crate::cluster::{Cluster, Error};
use crate::report::Report;
use crate::steps::{CONCURRENCY, Failed, Operation, Retry, Step};

/// How long a broker may take to learn of permissions that were granted through another one.
const GRANT_DELAY_MAX: Duration = Duration::from_secs(10);

impl Import {
    /// Makes the changes.
    ///
    /// # Errors
    /// [`Error::Incomplete`].
    pub async fn apply(self, cluster: &impl Cluster) -> Result<Report, Error> {
        self.apply_until(cluster, &AtomicBool::new(false)).await
    }

    /// Like [`Import::apply`], but begins no further change once `stop` is set. Unlike dropping the
    /// future, this takes back the importing user's temporary permissions.
    ///
    /// # Errors
    /// [`Error::Incomplete`].
    pub async fn apply_until(
        self,
        cluster: &impl Cluster,
        stop: &AtomicBool,
    ) -> Result<Report, Error> {
        let run = Run { done: AtomicUsize::new(0), stop, concurrency: self.concurrency };
        match run.all(cluster, &self).await {
            Ok(()) => Ok(self.report),
            Err(Failed { why, is_unknown, .. }) => {
                let (done, total) = (run.done.into_inner(), self.report.changes.len());
                Err(Error::Incomplete { done, total, why, is_unknown })
            }
        }
    }
}

struct Run<'a> {
    done: AtomicUsize,
    stop: &'a AtomicBool,
    /// Declarations and binds in flight at once.
    concurrency: usize,
}

impl Run<'_> {
    async fn all(&self, cluster: &impl Cluster, plan: &Import) -> Result<(), Failed> {
        let root = cluster.client(&VirtualHost::default()).await?;
        for host in &plan.hosts {
            let has_topology = !host.declarations.is_empty() || !host.bindings.is_empty();
            if host.puts.is_empty() && host.policies.is_empty() && !has_topology {
                continue;
            }
            let client = cluster.client(&host.name).await?;
            self.chain(&client, &host.puts, Retry::Never).await?;
            match plan.importer.as_ref().filter(|_| host.needs_access) {
                Some(importer) => self.with_access(&root, &client, host, importer).await?,
                None => self.topology(&client, host, Retry::Never).await?,
            }
            self.chain(&client, &host.policies, Retry::Never).await?;
        }
        for host in &plan.hosts {
            if !host.sessions.is_empty() {
                crate::sessions::import(&cluster.client(&host.name).await?, &host.sessions).await?;
                self.done.fetch_add(host.sessions.len(), Ordering::Relaxed);
            }
            if !host.parameters.is_empty() {
                self.chain(&cluster.client(&host.name).await?, &host.parameters, Retry::Never)
                    .await?;
            }
        }
        for stage in &plan.accounts {
            self.stage(&root, stage, CONCURRENCY, Retry::Never).await?;
        }
        Ok(())
    }

    /// Gives the importing user full permissions, and puts its own back whatever happens.
    async fn with_access(
        &self,
        root: &Client,
        client: &Client,
        host: &HostPlan,
        importer: &Account,
    ) -> Result<(), Failed> {
        let (user, any) = (&importer.user, || ".*".to_owned());
        let full = Permissions { configure: any(), write: any(), read: any() };
        let filled =
            match root.put(Put::Grant(user.clone(), Grant::new(host.name.clone(), full))).await {
                Ok(_) => {
                    let retry = Retry::RefusedAccessUntil(Instant::now() + GRANT_DELAY_MAX);
                    self.topology(client, host, retry).await
                }
                Err(error) => Err(error.into()),
            };
        let restored: Result<(), Failed> = match importer.grant(&host.name) {
            Some(own) => {
                root.put(Put::Grant(user.clone(), own.clone())).await.map(drop).map_err(Into::into)
            }
            None => root.set_permissions(user, &host.name, None).await.map_err(Into::into),
        };
        let Err(mut failed) = restored else { return filled };
        let before = filled.err().map(|first| format!("{}; ", first.why)).unwrap_or_default();
        failed.why = format!(
            "{before}user {user:?} may still have full permissions in vhost {:?}: {}",
            host.name, failed.why
        );
        Err(failed)
    }

    async fn topology(&self, client: &Client, host: &HostPlan, retry: Retry) -> Result<(), Failed> {
        // A stream is placed as a partition only if its exchange exists.
        let leading = host
            .declarations
            .iter()
            .take_while(|chain| {
                chain.iter().all(|step| matches!(step.operation, Operation::Exchange { .. }))
            })
            .count();
        let (exchanges, rest) = host.declarations.split_at(leading);
        self.stage(client, exchanges, self.concurrency, retry).await?;
        self.stage(client, rest, self.concurrency, retry).await?;
        self.stage(client, &host.bindings, self.concurrency, retry).await
    }

    /// Runs up to `concurrency` chains at a time, or as many as the broker accepts. After a failure,
    /// the steps that have begun still finish, so that their outcomes are known.
    async fn stage(
        &self,
        client: &Client,
        chains: &[Vec<Step>],
        mut concurrency: usize,
        retry: Retry,
    ) -> Result<(), Failed> {
        let mut waiting: VecDeque<&[Step]> = chains.iter().map(Vec::as_slice).collect();
        let mut running = FuturesUnordered::new();
        let mut failures: Vec<Failed> = Vec::new();
        loop {
            while failures.is_empty()
                && running.len() < concurrency
                && let Some(chain) = waiting.pop_front()
            {
                if let Some((first, rest)) = chain.split_at_checked(1) {
                    running
                        .push(async move { (chain, rest, self.chain(client, first, retry).await) });
                }
            }
            let Some((chain, rest, result)) = running.next().await else { break };
            match result {
                Ok(()) => waiting.push_front(rest),
                Err(failed) if failed.is_busy && (concurrency > 1 || !running.is_empty()) => {
                    concurrency = concurrency.saturating_sub(1).max(1);
                    waiting.push_front(chain);
                }
                Err(failed) => failures.push(failed),
            }
        }
        // An unknown outcome must not hide behind a refusal (G11).
        failures.into_iter().min_by_key(|failed| !failed.is_unknown).map_or(Ok(()), Err)
    }

    async fn chain(&self, client: &Client, steps: &[Step], retry: Retry) -> Result<(), Failed> {
        for step in steps {
            if self.stop.load(Ordering::Relaxed) {
                return Err("it was interrupted".to_owned().into());
            }
            // Only native declarations have warnings, and an import makes none.
            step.apply(client, retry).await?;
            self.done.fetch_add(step.changes(), Ordering::Relaxed);
        }
        Ok(())
    }
}
