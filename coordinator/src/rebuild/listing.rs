//! The parts of the tree that brokers copy and a rebuild replaces, and how to list them.

use futures::future::try_join_all;

use crate::coordinator::{Coordinator, Path, ReadError};
use crate::paths;

/// Child lists per pipelined read: few enough that an election on the same session hardly waits.
const LISTS_MAX: usize = 32;

/// The copied subtrees, each with the number of levels down to its documents. A queue's state is
/// one level further down.
#[must_use]
pub fn copied() -> Vec<(Path, usize)> {
    vec![
        (paths::cluster(), 0),
        (paths::settings(), 0),
        (paths::login(), 0),
        (paths::loss_accepted(), 0),
        (paths::users(), 1),
        (paths::all_drained(), 1),
        (paths::all_reinstated(), 1),
        (paths::all_stores(), 1),
        (paths::all_superseded(), 1),
        (paths::all_policies(), 1),
        (paths::all_parameters(), 1),
        (paths::virtual_hosts(), 1),
        (paths::virtual_host_deletions(), 1),
        (paths::queues(), 2),
        (paths::all_bindings(), 2),
        (paths::all_deleted(), 2),
        (paths::exchanges(), 3),
    ]
}

/// The paths at which these subtrees may have documents, with a queue's state after its definition.
///
/// # Errors
/// The coordinator did not answer.
pub async fn list(
    session: &dyn Coordinator,
    subtrees: Vec<(Path, usize)>,
) -> Result<Vec<Path>, ReadError> {
    let mut all = Vec::new();
    for (root, depth) in subtrees {
        let has_states = root == paths::queues();
        let mut level = vec![root];
        for _ in 0..depth {
            level = children(session, &level).await?;
        }
        for path in level {
            let state = has_states.then(|| path.child("state"));
            all.extend([path].into_iter().chain(state));
        }
    }
    Ok(all)
}

async fn children(session: &dyn Coordinator, parents: &[Path]) -> Result<Vec<Path>, ReadError> {
    let mut found = Vec::new();
    for parents in parents.chunks(LISTS_MAX) {
        let lists = try_join_all(parents.iter().map(|parent| session.children(parent))).await?;
        for (parent, names) in parents.iter().zip(lists) {
            found.extend(names.iter().map(|name| parent.child(name)));
        }
    }
    Ok(found)
}
