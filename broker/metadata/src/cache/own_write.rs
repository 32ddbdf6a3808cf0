//! Writes of this broker that enter the cache without being read back, which saves an ephemeral
//! queue one coordinator request for each declare, bind and delete.

use bellwether_coordinator::coordinator::{Document, Path};

use super::tree::{Changes, Tree};

/// The documents that a write leaves behind. Create it before the write is sent.
#[derive(Debug)]
pub(crate) struct OwnWrite {
    /// The position of [`Tree::updates`] before the write. `None` if no update can be newer.
    updates_before: Option<u64>,
    /// `None` for a deleted document.
    documents: Vec<(Path, Option<Document>)>,
}

impl OwnWrite {
    pub fn new(tree: &Tree, documents: Vec<(Path, Option<Document>)>) -> OwnWrite {
        OwnWrite { updates_before: Some(tree.updates.position()), documents }
    }

    /// The deletion of a document that every later read reports as missing.
    pub fn hidden(path: Path) -> OwnWrite {
        OwnWrite { updates_before: None, documents: vec![(path, None)] }
    }

    /// Applies the committed write, unless one of its documents has been updated since before the
    /// write. That update may be newer, and the cache must not move backwards (G8), so the caller
    /// then has to read the returned paths.
    pub(super) fn apply(self, tree: &mut Tree, changes: &mut Changes) -> Result<(), Vec<Path>> {
        let is_outdated = |before| {
            self.documents.iter().any(|(path, _)| tree.updates.may_have_changed_since(before, path))
        };
        if self.updates_before.is_some_and(is_outdated) {
            // The watch often loads a page of bindings before the write is answered.
            let is_loaded = |(path, document): &(Path, Option<Document>)| {
                document.as_ref().is_some_and(|page| tree.has_bindings_page(path, page.version))
            };
            let unread = self.documents.into_iter().filter(|document| !is_loaded(document));
            return Err(unread.map(|(path, _)| path).collect());
        }
        for (path, document) in &self.documents {
            tree.apply(path, document.as_ref(), false, changes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::coordinator::Version;
    use bellwether_coordinator::paths;
    use bellwether_coordinator::records::{NameRecord, UnknownFields};
    use bellwether_protocol::ids::BrokerId;
    use bellwether_shard::names::ephemeral;

    use super::*;
    use crate::test_support::{host, queue};

    fn create_name(tree: &Tree) -> (Path, OwnWrite) {
        let id = ephemeral::id(BrokerId(1), 1);
        let bytes = NameRecord { queue: id, unknown: UnknownFields::new() }.to_bytes();
        let document = Document { bytes, version: Version(0), own_ephemeral: true };
        let path = paths::name(&host(), &queue("replies"));
        (path.clone(), OwnWrite::new(tree, vec![(path, Some(document))]))
    }

    #[test]
    fn write_enters_a_cache_in_which_other_documents_changed() {
        let mut tree = Tree::default();
        let (_, write) = create_name(&tree);
        tree.apply(&paths::controller(), None, false, &mut Changes::default());
        assert_eq!(write.apply(&mut tree, &mut Changes::default()), Ok(()));
        assert!(tree.routing.queue(&host(), &queue("replies")).is_some());
    }

    /// The session may have ended with the queue, and no watch event would then correct the cache.
    #[test]
    fn write_from_before_a_full_read_is_read_back() {
        let mut tree = Tree::default();
        let (path, write) = create_name(&tree);
        tree.updates.record_gap();
        assert_eq!(write.apply(&mut tree, &mut Changes::default()), Err(vec![path]));
    }

    #[test]
    fn create_does_not_undo_a_deletion_that_was_read_first() {
        let mut tree = Tree::default();
        let (path, write) = create_name(&tree);
        tree.apply(&path, None, false, &mut Changes::default());
        assert_eq!(write.apply(&mut tree, &mut Changes::default()), Err(vec![path]));
        assert!(tree.routing.queue(&host(), &queue("replies")).is_none());
    }
}
