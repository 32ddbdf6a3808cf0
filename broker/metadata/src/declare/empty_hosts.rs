//! Removes the directories that a virtual host leaves when it was never added, and its last queue,
//! exchange, policy and permission are gone.
//!
//! This needs no marker and harms no declaration: the coordinator deletes only empty directories,
//! a declaration creates those that it finds missing, and a document is deleted only at the version
//! at which it was empty.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{ParametersRecord, PoliciesRecord};
use bellwether_protocol::names::VirtualHost;
use tracing::debug;

use super::Declarations;

/// The most virtual hosts whose directories one sweep removes.
const SWEPT_HOSTS_MAX: usize = 256;

impl Declarations {
    /// Removes the directories of the virtual hosts that no longer exist.
    ///
    /// # Errors
    /// The coordinator did not answer.
    pub async fn sweep_empty_hosts(&self) -> Result<(), ReadError> {
        let Some(session) = self.catalog.connected() else { return Ok(()) };
        let mut segments = BTreeSet::new();
        for root in
            [paths::names(), paths::exchanges(), paths::all_parameters(), paths::all_policies()]
        {
            segments.extend(session.children(&root).await?);
        }
        let hosts = segments.iter().filter_map(|it| paths::parse_host(it));
        let gone = hosts.filter(|host| !self.catalog.virtual_host_exists(host));
        for host in gone.take(SWEPT_HOSTS_MAX).collect::<Vec<_>>() {
            remove_empty_directories(&session, &host).await?;
        }
        Ok(())
    }
}

/// Removes the directories and empty documents of `host`, or nothing if a directory is in use.
pub(super) async fn remove_empty_directories(
    session: &Arc<dyn Coordinator>,
    host: &VirtualHost,
) -> Result<(), ReadError> {
    let delete = |path: Path| Write::Delete { path, version: None };
    let mut writes = Vec::new();
    for directory in [paths::names_in(host), paths::exchanges_in(host)] {
        if session.read(&directory).await?.is_some() {
            let buckets = session.children(&directory).await?;
            writes.extend(buckets.iter().map(|bucket| delete(directory.child(bucket))));
            writes.push(delete(directory));
        }
    }
    let parameters = paths::parameters(host);
    if let Some(document) = session.read(&parameters).await?
        && ParametersRecord::parse(&document.bytes).is_ok_and(|record| record.parameters.is_empty())
    {
        writes.push(Write::Delete { path: parameters, version: Some(document.version) });
    }
    if let Some(document) = session.read(&paths::policies(host)).await?
        && PoliciesRecord::parse(&document.bytes).is_ok_and(|record| record.policies.is_empty())
    {
        writes.push(Write::Delete { path: paths::policies(host), version: Some(document.version) });
    }
    if !writes.is_empty()
        && let Err(error) = session.write(writes).await
    {
        debug!(virtual_host = %host, %error, "the directories of a virtual host were not removed");
    }
    Ok(())
}
