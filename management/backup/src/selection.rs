//! The queues that `--queue` selects for a backup or a restore of messages.

use bellwether_client::Client;
use bellwether_management::operations::listings::partitioned_streams;
use wildmatch::WildMatch;

use crate::Failure;

/// Glob patterns. Without any, every queue is selected.
#[derive(Default)]
pub struct Selection {
    patterns: Vec<Pattern>,
}

struct Pattern {
    given: String,
    /// The partitions of the partitioned streams that it matches.
    partitions: Vec<String>,
}

impl Selection {
    /// Makes the name of a partitioned stream stand for its partitions in the client's cluster.
    pub async fn new(client: &Client, given: &[String]) -> Result<Selection, Failure> {
        let streams =
            if given.is_empty() { Vec::new() } else { partitioned_streams(client).await? };
        let mut patterns = Vec::new();
        for given in given {
            let matched = streams.iter().filter(|stream| matches(given, stream.name.as_str()));
            let partitions = matched.flat_map(|stream| &stream.partitions);
            let partitions = partitions.map(|partition| partition.stream.to_string()).collect();
            patterns.push(Pattern { given: given.clone(), partitions });
        }
        Ok(Selection { patterns })
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.patterns.is_empty()
    }

    pub(crate) fn contains(&self, queue: &str) -> bool {
        self.is_everything() || self.patterns.iter().any(|pattern| pattern.matches(queue))
    }

    /// Whether the queue was asked for by its name, or is a partition that was.
    pub(crate) fn names(&self, queue: &str) -> bool {
        self.patterns.iter().flat_map(Pattern::globs).any(|glob| glob == queue)
    }

    /// Each pattern, with the name that one more partition of a stream of that name would have.
    pub(crate) fn next_partitions(&self) -> Vec<(&str, String)> {
        let next = |pattern: &Pattern| format!("{}-{}", pattern.given, pattern.partitions.len());
        self.patterns.iter().map(|pattern| (pattern.given.as_str(), next(pattern))).collect()
    }

    /// Refuses a pattern that matches none of the `queues` in `place`.
    pub(crate) fn check_matched(&self, queues: &[&str], place: &str) -> Result<(), Failure> {
        for pattern in &self.patterns {
            if !queues.iter().any(|queue| pattern.matches(queue)) {
                let given = &pattern.given;
                return Err(Failure::Usage(format!("no queue in {place} matches --queue {given}")));
            }
        }
        Ok(())
    }
}

impl Pattern {
    fn globs(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.given).chain(&self.partitions)
    }

    fn matches(&self, queue: &str) -> bool {
        self.globs().any(|glob| matches(glob, queue))
    }
}

fn matches(glob: &str, name: &str) -> bool {
    WildMatch::new(glob).matches(name)
}
