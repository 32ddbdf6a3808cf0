//! Fills the metadata copy from a standalone broker's store, before that broker moves to a cluster.

use std::io;

use bellwether_coordinator::embedded::Documents;
use bellwether_coordinator::paths;
use bellwether_coordinator::rebuild::copy::{Change, Counter, Position, Revision};
use bellwether_coordinator::rebuild::generation::Generation;

use super::secrets::{PUBLIC_SECRET, Secrets};
use super::{MetadataCopy, is_copied};

impl MetadataCopy {
    /// Makes `tree` the saved copy. A tree that no broker has registered in changes nothing.
    pub async fn replace(&self, tree: &Documents) -> io::Result<()> {
        let Some((_, stored)) = tree.get(&paths::generation()) else { return Ok(()) };
        let Generation { lineage, number: generation } = serde_json::from_slice(stored)?;
        let counter = |path| tree.get(&path).map(|(version, _)| Counter(version.0));
        // A tree that was marked as outdated has no revision, and the copy is newer.
        let Some(number) = counter(paths::revision(generation)) else { return Ok(()) };
        let stamp = counter(paths::stamp(generation, self.me.broker)).unwrap_or_default();
        let fenced_below = generation;
        let followed_outdated = false;
        self.set_position(Position { lineage, generation, stamp, fenced_below, followed_outdated });

        let secrets = Secrets::new(Some(PUBLIC_SECRET), &[]);
        let copied = tree.iter().filter(|(path, _)| is_copied(path));
        let edits = copied.map(|(path, it)| (path.0.clone(), Some(secrets.encrypt(path, &it.1))));
        let revision = Revision { generation, number };
        let edits = edits.collect();
        self.state().unsaved.push(Change::Read { revision, is_full: true, edits });
        self.save().await
    }
}
