//! Gathers the one health report that `cluster status`, `top`, the HTTP API and the web UI show.

use bellwether_client::admin::{BalanceReport, ClusterStatus, MoveProgress};
use bellwether_client::{Client, QueryError};

use super::blocked_transfers::BlockedTransfers;
use super::conditions::Conditions;
use super::health::{HealthView, query_brokers};
use super::index_overruns::IndexOverruns;
use super::leftovers::ClusterLeftovers;
use super::{balance, blocked_moves, limits, links, long_holds, replica_moves, sessions};

pub struct HealthReport {
    pub view: HealthView,
    pub moves: Option<MoveProgress>,
    /// A controller that does not answer is an issue of its own.
    pub balance: Result<BalanceReport, String>,
}

impl HealthReport {
    /// Each issue names at most `named` queues.
    pub async fn gather(client: &Client, named: u32) -> Result<HealthReport, QueryError> {
        let status: ClusterStatus = client.cluster_status().await?;
        // It may wait for a silent ZooKeeper server, which must not use up the others' time.
        let conditions = Conditions::query(client, None, named).await?;
        let (answers, stuck, transfers, leftovers, overruns, tenants, moves, balance) = tokio::join!(
            query_brokers(client, &status, named),
            blocked_moves::query(client, None),
            BlockedTransfers::query(client, &status),
            ClusterLeftovers::for_status(client, &status),
            IndexOverruns::query(client, &status, named),
            async {
                tokio::join!(
                    links::issues(client),
                    sessions::issues(client),
                    limits::issues(client),
                    long_holds::note(client)
                )
            },
            replica_moves::query(client, &status),
            balance::query(client),
        );
        let mut stuck = blocked_moves::lines(&stuck?, &status, None);
        stuck.extend(balance.iter().flat_map(|report| report.obstacles.iter().cloned()));
        let mut view = HealthView::new(&status, &answers, stuck).with_conditions(conditions);
        (view.transfers, view.leftovers, view.overruns) = (transfers, leftovers, overruns);
        let (of_links, of_sessions, of_limits, long_holds) = tenants;
        view.long_holds = long_holds;
        view.tenant_issues = [of_links, of_sessions, of_limits].concat();
        Ok(HealthReport { view, moves, balance: balance.map_err(|why| why.to_string()) })
    }
}
