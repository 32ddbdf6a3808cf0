//! Keeps a document's version from resting at -1 when it wraps around. ZooKeeper reads an expected
//! version of -1 as "any", so two candidates could both win a compare-and-set there (G2).
//!
//! A write at version -2 therefore sets the document twice in its transaction. That ends at 0, or
//! at 1 on a server that skips -1 itself.

use bytes::Bytes;

use crate::coordinator::{Version, Write, WriteError};

type Outcome = Result<Vec<Option<Version>>, WriteError>;

/// The positions of the steps that were added to a write, ascending.
pub(super) struct AddedSteps(Vec<usize>);

impl AddedSteps {
    /// Each added step takes over the condition of the next one. It has no data, so that the write
    /// stays within the size limit.
    pub fn insert_into(steps: &mut Vec<Write>) -> AddedSteps {
        let mut positions = Vec::new();
        let mut at = 0;
        while let Some(step) = steps.get_mut(at) {
            if let Write::Set { path, version, .. } = step
                && *version == Version::BEFORE_ANY
            {
                let version = std::mem::replace(version, Version::ANY);
                let added = Write::Set { path: path.clone(), bytes: Bytes::new(), version };
                steps.insert(at, added);
                positions.push(at);
            }
            at += 1;
        }
        AddedSteps(positions)
    }

    /// The outcome in terms of the caller's steps.
    pub fn hide_in(&self, outcome: Outcome) -> Outcome {
        match outcome {
            Ok(versions) => {
                let own = versions.into_iter().enumerate().filter(|(at, _)| !self.0.contains(at));
                Ok(own.map(|(_, version)| version).collect())
            }
            Err(WriteError::Refused { index, conflict }) => {
                let added_before = self.0.partition_point(|at| *at < index);
                Err(WriteError::Refused { index: index - added_before, conflict })
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::coordinator::{Conflict, Connector as _, Coordinator, Path};
    use crate::embedded::InProcessConnector;

    fn set(path: &str, version: Version) -> Write {
        Write::Set { path: Path(path.to_owned()), bytes: Bytes::from_static(b"new"), version }
    }

    fn refused(index: usize) -> Outcome {
        Err(WriteError::Refused { index, conflict: Conflict::VersionMoved })
    }

    /// A tree with `/a` and `/b` at `version`. Like ZooKeeper 3.8, it does not skip -1 itself.
    async fn session_at(version: Version) -> Arc<dyn Coordinator> {
        let documents = ["/a", "/b"].map(|path| (Path(path.to_owned()), (version, Bytes::new())));
        let (connector, mut log) =
            InProcessConnector::with_log(documents.into(), Duration::from_mins(1));
        let session = connector.connect().await.unwrap();
        tokio::spawn(async move {
            while log.take().await.is_some() {
                log.confirm();
            }
            drop(connector);
        });
        session
    }

    #[tokio::test]
    async fn one_of_two_writers_wins_at_every_version_across_both_wraps() {
        for mut version in [Version(i32::MAX - 2), Version(-4)] {
            let session = session_at(version).await;
            for _ in 0..6 {
                let won = session.write(vec![set("/a", version)]).await.unwrap();
                let lost = session.write(vec![set("/a", version)]).await;
                assert_eq!(lost, refused(0), "at {version:?}");
                let read = session.read(&Path("/a".to_owned())).await.unwrap().unwrap();
                assert_eq!(won, [Some(read.version)]);
                assert_eq!(read.bytes, "new");
                assert!(read.version > version, "{read:?} after {version:?}");
                assert!(version.successor().is_none_or(|next| next == read.version));
                version = read.version;
            }
        }
    }

    #[tokio::test]
    async fn outcomes_refer_to_the_steps_of_the_caller() {
        let last = Version::BEFORE_ANY;
        let session = session_at(last).await;
        assert_eq!(session.write(vec![set("/a", last), set("/b", Version(7))]).await, refused(1));
        let both = session.write(vec![set("/a", last), set("/b", last)]).await;
        assert_eq!(both.unwrap(), [Some(Version(0)); 2]);
        assert_eq!(session.write(vec![set("/a", Version(0)), set("/b", last)]).await, refused(1));
    }
}
