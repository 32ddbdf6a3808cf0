//! Reading a virtual host's policies and operator policies as one. An import writes their two
//! documents in one transaction, and a queue under half of that change could drop messages that
//! both the old and the new policies keep.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, ReadError};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_protocol::names::VirtualHost;

use super::Watcher;

/// How often a pair is read while its policies keep changing.
const ATTEMPTS_MAX: usize = 16;

type Documents = Vec<(Path, Option<Document>)>;

impl Watcher {
    /// Reads both documents of each virtual host that has one in `paths`. Returns the documents to
    /// apply together, and the paths that are left to read.
    pub(super) async fn read_policy_pairs<'a>(
        &mut self,
        session: &Arc<dyn Coordinator>,
        paths: &'a [Path],
    ) -> Result<(Documents, Cow<'a, [Path]>), ReadError> {
        // For each virtual host, whether its policies were asked for.
        let mut hosts: BTreeMap<VirtualHost, bool> = BTreeMap::new();
        for (host, is_policies) in paths.iter().filter_map(half_of_pair) {
            *hosts.entry(host).or_default() |= is_policies;
        }
        if hosts.is_empty() {
            return Ok((Vec::new(), Cow::Borrowed(paths)));
        }
        let mut documents = Vec::new();
        for (host, policies, parameters) in read_pairs(session, hosts.keys().collect()).await? {
            // Shovels write the parameters often, and applying policies visits every queue.
            if hosts[host] || self.shared.tree().policy_documents.get(host) != policies.as_ref() {
                documents.push((paths::policies(host), policies));
            }
            documents.push((paths::parameters(host), parameters));
        }
        let others = paths.iter().filter(|path| half_of_pair(path).is_none());
        Ok((documents, Cow::Owned(others.cloned().collect())))
    }
}

/// The virtual host whose policies (`true`) or parameters are at `path`.
fn half_of_pair(path: &Path) -> Option<(VirtualHost, bool)> {
    match paths::parse(path)? {
        PathKind::Policies(host) => Some((host, true)),
        PathKind::Parameters(host) => Some((host, false)),
        _ => None,
    }
}

/// Each virtual host's policies and parameters, as they were at one moment. Reads are ordered but
/// not atomic, so the policies are read before and after the parameters.
async fn read_pairs<'a>(
    session: &Arc<dyn Coordinator>,
    mut hosts: Vec<&'a VirtualHost>,
) -> Result<Vec<(&'a VirtualHost, Option<Document>, Option<Document>)>, ReadError> {
    let mut pairs = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let mut asked = Vec::new();
        for host in &hosts {
            asked.extend([paths::policies(host), paths::parameters(host), paths::policies(host)]);
        }
        let documents = session.read_many(&asked).await?;
        let (triples, _) = documents.as_chunks::<3>();
        for (host, [before, parameters, after]) in
            std::mem::take(&mut hosts).into_iter().zip(triples)
        {
            if before == after {
                pairs.push((host, after.clone(), parameters.clone()));
            } else {
                hosts.push(host);
            }
        }
        if hosts.is_empty() {
            return Ok(pairs);
        }
    }
    Err(ReadError::Unavailable("policies changed during every read".to_owned()))
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::coordinator::{SessionEvent, Write};
    use bellwether_coordinator::records::{ParametersRecord, PoliciesRecord};
    use bellwether_protocol::client::{Policy, PolicyOptions};
    use serde_json::json;
    use tokio::sync::mpsc;

    use super::*;
    use crate::test_support::{TestBroker, host};

    #[tokio::test]
    async fn the_event_of_either_document_loads_both() {
        for announced in [paths::policies(&host()), paths::parameters(&host())] {
            let world = TestBroker::without_watcher().await;
            let ((_asks, commands), (tells, mut events)) = (mpsc::channel(1), mpsc::channel(1));
            let mut watcher = Watcher::new(Arc::clone(&world.catalog.shared), commands);
            watcher.catch_up(&world.session, &mut events).await.unwrap();

            let options = PolicyOptions { expires_ms: Some(9), ..PolicyOptions::default() };
            let name = "idle".parse().unwrap();
            let policy = Policy { name, pattern: ".*".to_owned(), priority: 0, options };
            let policies = PoliciesRecord { policies: vec![policy.into()], ..Default::default() };
            let cap = json!({"parameters": [{
                "component": "operator_policy", "name": "cap", "owner": null, "revision": 1,
                "value": {"pattern": "", "definition": {"max-length": 9}},
            }]});
            let parameters = ParametersRecord::parse(cap.to_string().as_bytes()).unwrap();
            let mut writes = Vec::new();
            for (path, bytes) in [
                (paths::policies(&host()), policies.to_bytes()),
                (paths::parameters(&host()), parameters.to_bytes()),
            ] {
                world.session.make_parents(&path.parent().unwrap()).await.unwrap();
                writes.push(Write::Create { path, bytes, ephemeral: false });
            }
            world.session.write(writes).await.unwrap();

            tells.try_send(SessionEvent::Changed(announced)).unwrap();
            watcher.catch_up(&world.session, &mut events).await.unwrap();
            assert_eq!(world.catalog.policies(&host()).len(), 1);
            assert!(world.catalog.has_operator_policies());
        }
    }
}
