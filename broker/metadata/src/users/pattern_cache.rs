//! The pattern cache: shares compiled patterns by their text. A user or a virtual host's policies
//! are one document, and a change to it compiles only the patterns that nobody uses yet.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bellwether_coordinator::users::{InvalidPattern, Pattern};

/// The patterns in use. It has at most twice as many entries as were in use at its last sweep.
#[derive(Debug, Default)]
pub(crate) struct PatternCache {
    by_text: HashMap<String, Weak<Pattern>>,
    /// The number of entries above which the unused ones are removed.
    sweep_above: usize,
}

impl PatternCache {
    pub fn compile(&mut self, text: &str) -> Result<Arc<Pattern>, InvalidPattern> {
        if let Some(pattern) = self.by_text.get(text).and_then(Weak::upgrade) {
            return Ok(pattern);
        }
        let pattern = Arc::new(Pattern::new(text)?);
        self.by_text.insert(text.to_owned(), Arc::downgrade(&pattern));
        if self.by_text.len() > self.sweep_above {
            self.by_text.retain(|_, pattern| pattern.strong_count() > 0);
            self.sweep_above = 2 * self.by_text.len();
        }
        Ok(pattern)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_in_use_is_compiled_once_and_unused_ones_are_dropped() {
        let mut cache = PatternCache::default();
        let used = cache.compile("orders").unwrap();
        for text in (0..20).map(|number| number.to_string()) {
            assert!(cache.compile(&text).unwrap().permits(&text));
            assert!(cache.by_text.len() <= 4);
        }
        assert!(Arc::ptr_eq(&used, &cache.compile("orders").unwrap()));
        assert!(cache.compile("(").is_err());
    }
}
