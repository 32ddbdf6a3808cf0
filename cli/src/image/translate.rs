//! Translation of RabbitMQ's settings. Each one is applied, named as ignored, or refused.
//!
//! *Invariant:* no setting is ignored that would make RabbitMQ encrypt traffic, restrict logins or
//! form a cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use bellwether_protocol::message::MESSAGE_BYTES_MAX;

use super::Plan;
use super::conf::Entry;
use super::given::Given;
use super::harmless::{is_built_in, is_tuning};
use super::login_service::LoginService;
use super::ports::{PROMETHEUS_PORT, admin_listen};
use super::protocols::Protocols;

const HTTP_PORT: u16 = 15672;
const GUEST: &str = "guest";

/// The values that `message-bytes-max` and `handshake-timeout` allow.
const MESSAGE_BYTES: RangeInclusive<u64> = 1024..=MESSAGE_BYTES_MAX as u64;
const HANDSHAKE_MS: RangeInclusive<u64> = 100..=60_000;

const TLS_WORDS: [&str; 3] = ["ssl", "tls", "trust_store"];
const LOGIN_WORDS: [&str; 10] = [
    "auth",
    "oauth",
    "login",
    "password",
    "credential",
    "loopback_users",
    "default_user",
    "default_pass",
    "default_permissions",
    "enable_uaa",
];
const CLUSTER_WORDS: [&str; 2] = ["cluster_formation", "cluster_nodes"];

/// Adds `entries` to the plan. The last entry of a key counts. The error lists every refused entry.
pub fn apply(entries: &[Entry], given: &Given, plan: &mut Plan) -> Result<(), String> {
    let latest: BTreeMap<&str, &Entry> = entries.iter().map(|one| (&*one.key, one)).collect();
    let mut ordered: Vec<&Entry> = latest.into_values().collect();
    // The default listener is preferred, and `loopback_users` depends on the other settings. The
    // sort is stable, so `default_user` stays before `default_vhost`.
    ordered.sort_by_key(|entry| {
        (entry.key != "listeners.tcp.default", entry.key.starts_with("loopback_users"))
    });
    let mut translator = Translator {
        given,
        plan,
        http: SocketAddr::new(given.any_address(), HTTP_PORT),
        prometheus: SocketAddr::new(given.any_address(), PROMETHEUS_PORT),
        protocols: Protocols::default(),
        login_service: LoginService::default(),
    };
    let refused: Vec<String> = ordered
        .into_iter()
        .filter_map(|entry| Some(format!("{} {}", entry.name, translator.apply(entry).err()?)))
        .collect();
    if !refused.is_empty() {
        return Err(refused.join("\n"));
    }
    translator.plan.settings.extend(translator.protocols.settings(given.any_address())?);
    translator.login_service.add_to(translator.plan)?;
    translator.complete_first_user()
}

/// Why a setting with this text must not be ignored, as the rest of a sentence about it.
pub fn refusal(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    let starts_word = |(at, _): (usize, &str)| !text[..at].ends_with(char::is_alphanumeric);
    let has = |words: &[&str]| words.iter().any(|word| text.match_indices(word).any(starts_word));
    if has(&CLUSTER_WORDS) {
        Some(
            "configures a RabbitMQ cluster. Remove it, and for a cluster set BELLWETHER_ID and \
             BELLWETHER_ZOOKEEPER. A single node with BELLWETHER_STANDALONE=true ignores the \
             cluster_formation keys of rabbitmq.conf",
        )
    } else if has(&LOGIN_WORDS) {
        Some(
            "configures logins in a way that Bellwether cannot apply. Remove it, and manage users \
             with `bellwether user` or a definitions file. For OAuth 2 and LDAP, see docs/operate/oauth-ldap.md",
        )
    } else if has(&TLS_WORDS) {
        Some(
            "configures TLS in a way that Bellwether cannot apply. Remove it, and set \
             BELLWETHER_TLS_CERT and BELLWETHER_TLS_KEY",
        )
    } else {
        None
    }
}

struct Translator<'a> {
    given: &'a Given,
    plan: &'a mut Plan,
    /// The management address, which two keys set.
    http: SocketAddr,
    prometheus: SocketAddr,
    protocols: Protocols,
    login_service: LoginService,
}

impl Translator<'_> {
    fn apply(&mut self, entry: &Entry) -> Result<(), &'static str> {
        if self.protocols.take(entry, self.given.any_address())?
            || self.login_service.take(entry)?
        {
            return Ok(());
        }
        let key: Vec<&str> = entry.key.split('.').collect();
        match (key.as_slice(), keyword(entry).unwrap_or(&entry.value)) {
            (["default_user"], user) => self.set("default-user", user, entry),
            (["default_pass"], password) if password.starts_with("encrypted:") => {
                Err("is encrypted. Put the password in the file BELLWETHER_DEFAULT_PASSWORD_FILE")
            }
            (["default_pass"], password) => self.set("default-password", password, entry),
            (["default_vhost"], _) if self.get("default-user").is_none() => {
                self.ignore(entry, ", because no default user is set")
            }
            (["default_vhost"], vhost) => self.set("default-vhost", vhost, entry),
            (["load_definitions"] | ["management", "load_definitions"], path)
            | (["definitions", "local", "path"], path) => self.set("definitions", path, entry),
            (["listeners", "tcp", ..], _) if self.plan.settings.contains_key("amqp-listen") => {
                self.ignore(entry, ", because the image opens one AMQP port")
            }
            (["listeners", "tcp", ..], address) => {
                let address =
                    listener(address, self.given.any_address()).ok_or("must be PORT or IP:PORT")?;
                self.set("amqp-listen", &address.to_string(), entry)
            }
            (["management", "tcp" | "listener", "port"], port) => {
                self.http.set_port(port.parse().map_err(|_| "must be a port, up to 65535")?);
                self.set("http-listen", &self.http.to_string(), entry)
            }
            (["management", "tcp" | "listener", "ip"], ip) => {
                self.http.set_ip(ip.parse().map_err(|_| "must be an IP address")?);
                self.set("http-listen", &self.http.to_string(), entry)
            }
            (["prometheus", "tcp", "port"], port) => {
                self.prometheus.set_port(port.parse().map_err(|_| "must be a port, up to 65535")?);
                self.set("admin-listen", &admin_listen(self.given, self.prometheus), entry)
            }
            (["prometheus", "tcp", "ip"], ip) => {
                self.plan
                    .warnings
                    .push(format!("{} does not restrict the metrics on port 7420", entry.name));
                self.prometheus.set_ip(ip.parse().map_err(|_| "must be an IP address")?);
                self.set("admin-listen", &admin_listen(self.given, self.prometheus), entry)
            }
            (["proxy_protocol"], on @ ("true" | "false")) => {
                self.set("amqp-proxy-protocol", on, entry)
            }
            (["loopback_users"], "none") | (["loopback_users", GUEST], "false") => {
                self.allow_remote_guest(entry)
            }
            (["loopback_users", GUEST], "true") if self.get("default-user") != Some(GUEST) => {
                Ok(())
            }
            (["event_exchange", "enabled"], _) => self.set("open-events", "true", entry),
            (["default_user_tags", tag], _) if *tag != "administrator" => {
                self.ignore(entry, ", because the first user is an administrator")
            }
            (key, value) if is_built_in(key, value) => Ok(()),
            (["max_message_size"], _) => {
                self.set_within("message-bytes-max", MESSAGE_BYTES, "", entry)
            }
            (["handshake_timeout"], _) => {
                self.set_within("handshake-timeout", HANDSHAKE_MS, "ms", entry)
            }
            (["consumer_timeout"], _) => self.ignore(
                entry,
                ": a hung consumer keeps its messages, unless its queue has the policy key \
                 consumer-timeout or the argument x-consumer-timeout",
            ),
            (["default_queue_type"], _) => self.ignore(
                entry,
                ": a queue without a type is replicated, but counts as a classic queue. \
                 `bellwether vhost add NAME --default-queue-type quorum` makes the policies for \
                 quorum queues apply to it",
            ),
            (["auth_mechanisms", _], "ANONYMOUS") => {
                self.ignore(entry, ": AMQP clients must log in")
            }
            (key, _) if is_tuning(key) => self.ignore(entry, ""),
            (["definitions", "import_backend"], _) => Err("must be local_filesystem"),
            _ => refusal(&entry.key).map_or_else(|| self.ignore(entry, ""), Err),
        }
    }

    fn set(&mut self, key: &'static str, value: &str, entry: &Entry) -> Result<(), &'static str> {
        if self.given.has(key) || self.given.has(&format!("{key}-file")) {
            return self.ignore(entry, &format!(", because Bellwether's {key} is set"));
        }
        if value.is_empty() {
            return Err("is empty. Give it a value, in single quotes if it contains #");
        }
        if value.starts_with('"') && value.ends_with('"') {
            self.plan
                .warnings
                .push(format!("the double quotes are part of the value of {}", entry.name));
        }
        self.plan.settings.insert(key, value.to_owned());
        Ok(())
    }

    /// Sets a number, or the nearest one that is `allowed`.
    fn set_within(
        &mut self,
        key: &'static str,
        allowed: RangeInclusive<u64>,
        unit: &str,
        entry: &Entry,
    ) -> Result<(), &'static str> {
        let Ok(wanted) = entry.value.parse::<u64>() else {
            return self.ignore(entry, &format!(", because it is not an integer. Set {key}"));
        };
        let value = wanted.clamp(*allowed.start(), *allowed.end());
        if value != wanted && !self.given.has(key) {
            self.plan.warnings.push(format!(
                "{} is beyond what Bellwether's {key} allows, so the limit is {value}{unit}",
                entry.name
            ));
        }
        self.set(key, &format!("{value}{unit}"), entry)
    }

    fn ignore(&mut self, entry: &Entry, reason: &str) -> Result<(), &'static str> {
        self.plan.warnings.push(format!("ignoring {}{reason}", entry.name));
        Ok(())
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.given.get(key).or(self.plan.settings.get(key).map(String::as_str))
    }

    /// The first user may log in from anywhere. RabbitMQ has a built-in guest only if it is given
    /// neither a user nor definitions, and only then does a set-up depend on this setting for it.
    fn allow_remote_guest(&mut self, entry: &Entry) -> Result<(), &'static str> {
        match (self.get("default-user"), self.get("definitions")) {
            (Some(GUEST), _) | (Some(_), None) => Ok(()),
            (_, Some(_)) => self.ignore(entry, ": an imported guest logs in only from loopback"),
            (None, None) => self.ignore(
                entry,
                ": there is no built-in guest. To create one on a standalone broker, set \
                 RABBITMQ_DEFAULT_USER=guest",
            ),
        }
    }

    /// RabbitMQ fills a missing half with `guest`. Here only a user of that name gets that password.
    fn complete_first_user(&mut self) -> Result<(), String> {
        let password = self.get("default-password").or(self.get("default-password-file"));
        let translated = |key: &str| self.plan.settings.get(key).map(String::as_str);
        match (translated("default-user"), password.is_some()) {
            (Some(GUEST), false) => {
                self.plan.settings.insert("default-password", GUEST.to_owned());
                Ok(())
            }
            (Some(_), false) => {
                Err("the default user has no password: set RABBITMQ_DEFAULT_PASS".to_owned())
            }
            _ if translated("default-password").is_some() && self.get("default-user").is_none() => {
                Err("the default password has no user: set RABBITMQ_DEFAULT_USER".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// The value in its standard spelling, if it is a keyword. Names and passwords stay as written.
pub fn keyword(entry: &Entry) -> Option<&'static str> {
    let is_text = matches!(&*entry.key, "default_user" | "default_pass" | "default_vhost");
    let value = entry.value.trim_matches('"');
    ["true", "false", "none"].into_iter().find(|word| !is_text && value.eq_ignore_ascii_case(word))
}

/// Parses `PORT` or `IP:PORT`. RabbitMQ writes an IPv6 address without brackets.
pub fn listener(text: &str, any: IpAddr) -> Option<SocketAddr> {
    let (ip, port) = match text.rsplit_once(':') {
        Some((ip, port)) => (ip.trim_matches(['[', ']']).parse().ok()?, port),
        None => (any, text),
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}
