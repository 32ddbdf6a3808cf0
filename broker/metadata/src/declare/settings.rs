//! Reads and changes the cluster-wide settings, which are stored in one coordinator document.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_config::reload::MIN_RACKS;
use bellwether_coordinator::coordinator::{Coordinator, Document, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{RecordError, SettingsRecord};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::time::Instant;

use super::Declarations;
use super::queues::{create, raced};
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;

/// Maximum number of settings in the document: more than there are keys, and few enough to read at
/// once.
const SETTINGS_MAX: usize = 1_000;

impl Declarations {
    /// The cluster-wide settings by key.
    ///
    /// # Errors
    /// The coordinator is unreachable, or the document is of a version that this broker cannot
    /// read.
    pub async fn cluster_settings(&self) -> Result<BTreeMap<String, String>, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let document = self
            .catalog
            .read_with_retry(deadline, |session: Arc<dyn Coordinator>| async move {
                session.sync().await?;
                session.read(&paths::settings()).await
            })
            .await?;
        Ok(record(document.as_ref()).map_err(unreadable)?.settings)
    }

    /// Sets or unsets `key` for the whole cluster. The caller has validated the value.
    ///
    /// # Errors
    /// The coordinator is unreachable, or the document is of a version that this broker cannot read
    /// and so leaves unchanged.
    pub async fn change_setting(
        &self,
        key: String,
        value: Option<String>,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let raises_floor = key == MIN_RACKS && value.as_ref().is_some_and(|it| it.parse() == Ok(2));
        if raises_floor {
            self.catalog.catch_up(deadline).await?;
            if let Some(why) = self.catalog.obstacle_to_rack_floor() {
                let text = format!("min-racks cannot be 2 now: {why}");
                return Err(ErrorBody::not_done(ErrorCode::SettingRefused, text));
            }
        }
        let next = |session: Arc<dyn Coordinator>| {
            let (key, value) = (key.clone(), value.clone());
            async move {
                // Another broker may have just changed the setting, and a stale read could make
                // this change look already applied.
                session.sync().await?;
                let document = session.read(&paths::settings()).await?;
                Ok(setting_write(document.as_ref(), &key, value))
            }
        };
        while let Some(write) = self.catalog.read_with_retry(deadline, next).await?? {
            let done = |session: Arc<dyn Coordinator>| {
                let next = next(session);
                async move { Ok(matches!(next.await?, Ok(None))) }
            };
            if self.writer.decide(vec![write], deadline, done).await? == Decision::Done {
                tracing::info!(key, value, "changed a cluster-wide setting");
                self.catalog.refresh_paths(vec![paths::settings()], deadline).await;
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(raced());
            }
        }
        Ok(())
    }
}

fn record(document: Option<&Document>) -> Result<SettingsRecord, RecordError> {
    document.map_or_else(|| Ok(SettingsRecord::default()), |one| SettingsRecord::parse(&one.bytes))
}

/// The write that applies the change, or `None` if it is already applied.
fn setting_write(
    present: Option<&Document>,
    key: &str,
    value: Option<String>,
) -> Result<Option<Write>, ErrorBody> {
    let mut record = record(present).map_err(unreadable)?;
    if record.settings.get(key) == value.as_ref() {
        return Ok(None);
    }
    match value {
        Some(value) => drop(record.settings.insert(key.to_owned(), value)),
        None => drop(record.settings.remove(key)),
    }
    if record.settings.len() > SETTINGS_MAX {
        let text = format!("the cluster has the maximum of {SETTINGS_MAX} settings; unset some");
        return Err(ErrorBody::not_done(ErrorCode::SettingRefused, text));
    }
    let (path, bytes) = (paths::settings(), record.to_bytes());
    Ok(Some(match present {
        None => create(&path, bytes),
        Some(document) => Write::Set { path, bytes, version: document.version },
    }))
}

fn unreadable(error: RecordError) -> ErrorBody {
    let text = format!("{error}; the document was left unchanged. Use a broker of a newer version");
    ErrorBody::not_done(ErrorCode::SettingRefused, text)
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::error::Outcome;

    use super::*;
    use crate::test_support::TestBroker;

    async fn document(world: &TestBroker) -> Option<Document> {
        world.session.sync().await.unwrap();
        world.session.read(&paths::settings()).await.unwrap()
    }

    #[tokio::test]
    async fn cluster_setting_is_listed_until_it_is_unset() {
        let world = TestBroker::new().await;
        let set = |key: &str, value: Option<&str>| {
            world.declarations.change_setting(key.to_owned(), value.map(str::to_owned))
        };
        assert_eq!(world.declarations.cluster_settings().await.unwrap(), BTreeMap::new());
        set("heartbeat", None).await.unwrap();
        assert_eq!(document(&world).await, None, "unsetting an absent setting must write nothing");
        set("heartbeat", Some("20s")).await.unwrap();
        set("log", Some("debug")).await.unwrap();
        set("heartbeat", Some("21s")).await.unwrap();
        set("log", None).await.unwrap();
        let listed: Vec<_> =
            world.declarations.cluster_settings().await.unwrap().into_iter().collect();
        assert_eq!(listed, [("heartbeat".to_owned(), "21s".to_owned())]);
    }

    /// Otherwise the unset would report success and leave the setting in place.
    #[tokio::test]
    async fn unset_removes_a_setting_from_another_broker_that_is_not_yet_visible() {
        let world = TestBroker::new().await;
        let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
        world.faults().serve_stale();
        world
            .declarations
            .change_setting("log".to_owned(), Some("debug".to_owned()))
            .await
            .unwrap();
        other.declarations.change_setting("log".to_owned(), None).await.unwrap();
        assert_eq!(world.declarations.cluster_settings().await.unwrap(), BTreeMap::new());
    }

    #[tokio::test]
    async fn change_preserves_fields_written_by_a_later_version() {
        let world = TestBroker::new().await;
        let later = br#"{"settings":{"wibble":"1"},"note":{"by":"a later version"}}"#;
        let write = create(&paths::settings(), bytes::Bytes::from_static(later));
        world.session.write(vec![write]).await.unwrap();
        world.declarations.change_setting("log".to_owned(), Some("warn".to_owned())).await.unwrap();
        let text = document(&world).await.unwrap().bytes;
        let json: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let whole = serde_json::json!({
            "settings": { "wibble": "1", "log": "warn" }, "note": { "by": "a later version" }
        });
        assert_eq!(json, whole);
    }

    #[tokio::test]
    async fn unreadable_settings_document_is_left_unchanged() {
        let world = TestBroker::new().await;
        let strange = bytes::Bytes::from_static(br#"{"settings":["another","form"]}"#);
        let write = create(&paths::settings(), strange.clone());
        world.session.write(vec![write]).await.unwrap();
        let change = world.declarations.change_setting("log".to_owned(), Some("warn".to_owned()));
        let error = change.await.unwrap_err();
        assert_eq!((error.code, error.outcome), (ErrorCode::SettingRefused, Outcome::NotDone));
        assert!(error.message.contains("left unchanged"), "{}", error.message);
        assert_eq!(document(&world).await.unwrap().bytes, strange);
    }
}
