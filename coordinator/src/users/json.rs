//! The JSON form of a user.
//!
//! `mechanism` doubles as the format version. A user that release 0.1.0 can represent is written as
//! that release writes it. Any other gets [`EXTENDED`], for which 0.1.0 denies the user all access.
//! It would otherwise ignore restrictions such as `loopback_only`. [`WITH_TOPICS`] does the same for
//! topic permissions and release 0.1.1. [`WITH_OLD_PASSWORD`] is written only in metadata format 14.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bellwether_protocol::client::{Grant, Permissions, TopicPermission, UserTag};
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_protocol::scram::{self, Credentials};
use bellwether_protocol::secret::{HashAlgorithm, OldPassword, PasswordHash, Secret};
use serde::{Deserialize, Serialize};

use super::UserRecord;
use crate::records::{UnknownEntryFields, UnknownFields};

const EXTENDED: &str = "extended-1";
const WITH_TOPICS: &str = "extended-2";
const WITH_OLD_PASSWORD: &str = "extended-3";

#[derive(Serialize, Deserialize)]
pub(super) struct UserJson {
    mechanism: String,
    #[serde(flatten)]
    secret: SecretJson,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    loopback_only: bool,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    permissions: BTreeMap<String, GrantJson>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    topics: Vec<TopicJson>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    limits: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    old_password: Option<OldPasswordJson>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct SecretJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    salt: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    iterations: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hashing_algorithm: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password_hash: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct OldPasswordJson {
    #[serde(flatten)]
    secret: SecretJson,
    until_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct GrantJson {
    configure: String,
    write: String,
    read: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    rabbitmq: Option<PatternsJson>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct PatternsJson {
    configure: String,
    write: String,
    read: String,
}

#[derive(Serialize, Deserialize)]
struct TopicJson {
    virtual_host: String,
    exchange: String,
    write: String,
    read: String,
    rabbitmq: (String, String),
}

impl From<&UserRecord> for UserJson {
    fn from(record: &UserRecord) -> UserJson {
        let permissions = record.grants.iter().map(|(host, grant)| {
            let Permissions { configure, write, read } = grant.permissions.clone();
            let rabbitmq =
                (grant.rabbitmq.clone()).map(|Permissions { configure, write, read }| {
                    PatternsJson { configure, write, read }
                });
            let unknown = record.entry_fields.get(grant);
            (host.to_string(), GrantJson { configure, write, read, rabbitmq, unknown })
        });
        let topics = record.topics.values().cloned().map(|topic| {
            let TopicPermission { virtual_host, exchange, write, read, rabbitmq } = topic;
            let (virtual_host, exchange) = (virtual_host.to_string(), exchange.to_string());
            TopicJson { virtual_host, exchange, write, read, rabbitmq }
        });
        let mechanism = match record.topics.is_empty() {
            _ if record.old_password.is_some() => WITH_OLD_PASSWORD,
            false => WITH_TOPICS,
            true if record.is_extended() => EXTENDED,
            true => scram::MECHANISM,
        };
        UserJson {
            mechanism: mechanism.to_owned(),
            secret: SecretJson::from(&record.secret),
            loopback_only: record.loopback_only,
            tags: record.tags.clone(),
            permissions: permissions.collect(),
            topics: topics.collect(),
            limits: record.limits.clone(),
            old_password: record.old_password.as_ref().map(|old| OldPasswordJson {
                secret: SecretJson::from(&old.secret),
                until_ms: old.until_ms,
            }),
            unknown: record.unknown.clone(),
        }
    }
}

impl TryFrom<UserJson> for UserRecord {
    type Error = String;

    fn try_from(json: UserJson) -> Result<UserRecord, String> {
        let secret = json.secret.parse()?;
        let old_password = match &json.old_password {
            Some(old) => Some(OldPassword::new(old.secret.parse()?, old.until_ms)),
            None => None,
        };
        let (mut grants, mut entry_fields) = (BTreeMap::new(), UnknownEntryFields::default());
        for (host, GrantJson { configure, write, read, rabbitmq, unknown }) in json.permissions {
            let host = VirtualHost::new(host).map_err(|error| error.to_string())?;
            let mut grant = Grant::new(host.clone(), Permissions { configure, write, read });
            grant.rabbitmq = rabbitmq.map(|PatternsJson { configure, write, read }| Permissions {
                configure,
                write,
                read,
            });
            if !unknown.is_empty() {
                entry_fields.insert(grant.clone(), unknown);
            }
            grants.insert(host, grant);
        }
        let mut topics = BTreeMap::new();
        for TopicJson { virtual_host, exchange, write, read, rabbitmq } in json.topics {
            let virtual_host = VirtualHost::new(virtual_host).map_err(|error| error.to_string())?;
            let exchange = ExchangeName::new(exchange).map_err(|error| error.to_string())?;
            let topic = TopicPermission { virtual_host, exchange, write, read, rabbitmq };
            topics.insert(topic.key(), topic);
        }
        let UserJson { mechanism, loopback_only, tags, limits, unknown, .. } = json;
        let record = UserRecord {
            secret,
            old_password,
            tags,
            loopback_only,
            grants,
            topics,
            limits,
            entry_fields,
            unknown,
        };
        check_mechanism(&mechanism, &record)?;
        Ok(record)
    }
}

/// Refuses a document in the first format that 0.1.0 would refuse or read differently.
fn check_mechanism(mechanism: &str, record: &UserRecord) -> Result<(), String> {
    let is_unknown = |name: &&String| UserTag::ALL.iter().all(|tag| tag.name() != *name);
    match mechanism {
        WITH_OLD_PASSWORD => Ok(()),
        WITH_TOPICS | EXTENDED | scram::MECHANISM if record.old_password.is_some() => {
            Err(format!("an old password needs the mechanism {WITH_OLD_PASSWORD:?}"))
        }
        WITH_TOPICS => Ok(()),
        EXTENDED | scram::MECHANISM if !record.topics.is_empty() => {
            Err(format!("topic permissions need the mechanism {WITH_TOPICS:?}"))
        }
        EXTENDED => Ok(()),
        scram::MECHANISM if !record.is_extended() => Ok(()),
        scram::MECHANISM => Err(match record.tags.iter().find(is_unknown) {
            Some(name) => format!("tag {name:?} needs the mechanism {EXTENDED:?}"),
            None => format!("its fields need the mechanism {EXTENDED:?}"),
        }),
        _ => Err(format!("mechanism {mechanism:?} is not known")),
    }
}

impl From<&Secret> for SecretJson {
    fn from(secret: &Secret) -> SecretJson {
        let (keys, hash) = (secret.scram.as_ref(), secret.hash.as_ref());
        SecretJson {
            salt: keys.map(|keys| STANDARD.encode(&keys.salt)),
            iterations: keys.map(|keys| keys.iterations),
            stored_key: keys.map(|keys| STANDARD.encode(keys.stored_key)),
            server_key: keys.map(|keys| STANDARD.encode(keys.server_key)),
            hashing_algorithm: hash.map(|hash| hash.algorithm().name().to_owned()),
            password_hash: hash.map(PasswordHash::to_base64),
        }
    }
}

impl SecretJson {
    fn parse(&self) -> Result<Secret, String> {
        Ok(Secret::new(self.scram_keys()?, self.hash()?))
    }

    fn scram_keys(&self) -> Result<Option<Credentials>, String> {
        let keys = match (&self.salt, self.iterations, &self.stored_key, &self.server_key) {
            (None, None, None, None) => return Ok(None),
            (Some(salt), Some(iterations), Some(stored_key), Some(server_key)) => Credentials {
                salt: decode("salt", salt)?,
                iterations,
                stored_key: key("stored_key", stored_key)?,
                server_key: key("server_key", server_key)?,
            },
            _ => return Err("salt, iterations, stored_key or server_key is missing".to_owned()),
        };
        keys.check().map_err(|error| error.to_string())?;
        Ok(Some(keys))
    }

    fn hash(&self) -> Result<Option<PasswordHash>, String> {
        match (&self.hashing_algorithm, &self.password_hash) {
            (None, None) => Ok(None),
            (Some(algorithm), Some(hash)) => HashAlgorithm::parse(algorithm)
                .and_then(|algorithm| PasswordHash::parse(algorithm, hash))
                .map(Some)
                .map_err(|error| error.to_string()),
            _ => Err("hashing_algorithm or password_hash is missing".to_owned()),
        }
    }
}

fn decode(what: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|_| format!("{what} is not base64"))
}

pub(super) fn key(what: &str, text: &str) -> Result<[u8; 32], String> {
    decode(what, text)?.try_into().map_err(|_| format!("{what} is not 32 bytes long"))
}
