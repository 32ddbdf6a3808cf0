//! A shared value that is created on first use and recreated after it terminates.

use std::sync::Arc;

use tokio::sync::Mutex;

/// A value that can terminate by itself, such as a producer whose user lost publish permission or a
/// queue whose connection was lost.
pub(crate) trait Terminable {
    /// Whether the value is no longer usable.
    fn has_ended(&self) -> bool;
}

/// Holds at most one shared instance.
#[derive(Debug)]
pub(crate) struct LazyShared<T>(Mutex<Option<Arc<T>>>);

impl<T> Default for LazyShared<T> {
    fn default() -> Self {
        LazyShared(Mutex::default())
    }
}

impl<T: Terminable> LazyShared<T> {
    /// Returns the current instance, or creates one if there is none or it has terminated.
    pub async fn get_or_init<E>(
        &self,
        make: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        let mut kept = self.0.lock().await;
        if let Some(here) = kept.as_ref().filter(|here| !here.has_ended()) {
            return Ok(Arc::clone(here));
        }
        *kept = None;
        let made = Arc::new(make.await?);
        *kept = Some(Arc::clone(&made));
        Ok(made)
    }

    /// Lets go of an instance that has terminated, so that its last user drops it.
    pub async fn discard_ended(&self) {
        self.0.lock().await.take_if(|here| here.has_ended());
    }
}
