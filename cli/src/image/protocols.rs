//! Translation of the settings of RabbitMQ's MQTT, STOMP and stream plugins. An enabled plugin, or
//! a listener key, opens the port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::conf::Entry;
use super::translate::{keyword, listener};

/// The plugins that stand for a setting, each with the one that it enables too.
const PLUGINS: [(&str, &str); 7] = [
    ("event_exchange", "event_exchange"),
    ("mqtt", "mqtt"),
    ("stomp", "stomp"),
    ("web_mqtt", "mqtt"),
    ("web_stomp", "stomp"),
    ("stream", "stream"),
    ("stream_management", "stream"),
];

/// The plugins' settings so far. Their keys depend on each other, so they are applied at the end.
#[derive(Default)]
pub struct Protocols {
    mqtt: Plugin,
    stomp: Plugin,
    web_mqtt: Plugin,
    web_stomp: Plugin,
    stream: Plugin,
    anonymous_login_user: Option<String>,
}

#[derive(Default)]
struct Plugin {
    is_enabled: bool,
    /// Empty for `none`.
    listeners: Option<BTreeSet<SocketAddr>>,
    ip: Option<IpAddr>,
    port: Option<u16>,
    proxy_protocol: bool,
    vhost: Option<String>,
    default_user: Option<String>,
    refuses_anonymous: bool,
    sparkplug: bool,
    advertised_host: Option<String>,
    advertised_port: Option<u16>,
}

/// The entries for the plugins that the file `name` enables.
pub fn enabled(name: &str, text: &str) -> Vec<Entry> {
    let code = text.lines().filter_map(|line| line.split('%').next());
    let words = code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let named = words.filter_map(|word| {
        PLUGINS.iter().find(|(plugin, _)| word.strip_prefix("rabbitmq_") == Some(*plugin))
    });
    let entry = |plugin| Entry {
        key: format!("{plugin}.enabled"),
        value: "true".to_owned(),
        name: name.to_owned(),
    };
    named.flat_map(|(plugin, base)| [entry(plugin), entry(base)]).collect()
}

impl Protocols {
    /// Returns whether `entry` is one of these settings.
    pub fn take(&mut self, entry: &Entry, any: IpAddr) -> Result<bool, &'static str> {
        let key: Vec<&str> = entry.key.split('.').collect();
        let plugin = match key[0] {
            "mqtt" => &mut self.mqtt,
            "stomp" => &mut self.stomp,
            "web_mqtt" => &mut self.web_mqtt,
            "web_stomp" => &mut self.web_stomp,
            "stream" => &mut self.stream,
            "anonymous_login_user" if keyword(entry) != Some("none") => {
                self.anonymous_login_user = Some(entry.value.clone());
                return Ok(true);
            }
            other => return Ok(other == "anonymous_login_pass"),
        };
        match (&key[1..], keyword(entry).unwrap_or(&entry.value)) {
            (["enabled"], "true") => plugin.is_enabled = true,
            (["listeners", "tcp"] | ["tcp", "listener"], "none") => {
                plugin.listeners = Some(BTreeSet::new())
            }
            (["listeners", "tcp", ..] | ["tcp", "listener"], address) => {
                let address = listener(address, any).ok_or("must be PORT or IP:PORT")?;
                plugin.listeners.get_or_insert_default().insert(address);
            }
            (["tcp", "port"] | ["port"], port) => {
                plugin.port = Some(port.parse().map_err(|_| "must be a port, up to 65535")?)
            }
            (["tcp", "ip"], ip) => {
                plugin.ip = Some(ip.parse().map_err(|_| "must be an IP address")?)
            }
            (["proxy_protocol"], on @ ("true" | "false")) => plugin.proxy_protocol = on == "true",
            (["sparkplug"], on @ ("true" | "false")) if key[0] == "mqtt" => {
                plugin.sparkplug = on == "true"
            }
            (["vhost" | "default_vhost"], _) => plugin.vhost = Some(entry.value.clone()),
            (["advertised_host"], _) => plugin.advertised_host = Some(entry.value.clone()),
            (["advertised_port"], port) => {
                plugin.advertised_port =
                    Some(port.parse().map_err(|_| "must be a port, up to 65535")?)
            }
            (["default_user"], _) => plugin.default_user = Some(entry.value.clone()),
            // Without a user it has no effect, so it is named as ignored.
            (["allow_anonymous"], "true") => return Ok(false),
            (["allow_anonymous"], _) => plugin.refuses_anonymous = true,
            (["default_pass"], _)
            | (["listeners", "ssl"], "none")
            | (["exchange"], "amq.topic")
            | (["ws_path"], "/ws" | "/mqtt") => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Bellwether's settings, by key.
    pub fn settings(&self, any: IpAddr) -> Result<BTreeMap<&'static str, String>, &'static str> {
        let Protocols { mqtt, stomp, web_mqtt, web_stomp, stream, anonymous_login_user } = self;
        let web = [web_mqtt.addresses(any, 15675), web_stomp.addresses(any, 15674)];
        if web.iter().all(|open| !open.is_empty())
            && web_mqtt.proxy_protocol != web_stomp.proxy_protocol
        {
            return Err("web_mqtt.proxy_protocol and web_stomp.proxy_protocol must be equal");
        }
        let list = |addresses: BTreeSet<SocketAddr>| {
            addresses.iter().map(ToString::to_string).reduce(|list, next| format!("{list},{next}"))
        };
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let anonymous = mqtt.default_user.as_ref().or(anonymous_login_user.as_ref());
        let settings = [
            ("mqtt-listen", list(mqtt.addresses(any, 1883))),
            ("mqtt-proxy-protocol", flag(mqtt.proxy_protocol)),
            ("mqtt-vhost", mqtt.vhost.clone()),
            ("mqtt-sparkplug", flag(mqtt.sparkplug)),
            ("mqtt-anonymous-user", anonymous.filter(|_| !mqtt.refuses_anonymous).cloned()),
            ("stomp-listen", list(stomp.addresses(any, 61613))),
            ("stomp-proxy-protocol", flag(stomp.proxy_protocol)),
            ("stomp-vhost", stomp.vhost.clone()),
            ("stomp-anonymous-user", stomp.default_user.clone()),
            ("stream-listen", list(stream.addresses(any, 5552))),
            ("stream-advertise", stream.advertised()),
            ("stream-proxy-protocol", flag(stream.proxy_protocol)),
            ("websocket-listen", list(&web[0] | &web[1])),
            ("websocket-proxy-protocol", flag(web_mqtt.proxy_protocol || web_stomp.proxy_protocol)),
        ];
        Ok(settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())
    }
}

impl Plugin {
    fn advertised(&self) -> Option<String> {
        let Some(port) = self.advertised_port else { return self.advertised_host.clone() };
        let own_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        Some(format!("{}:{port}", self.advertised_host.clone().unwrap_or_else(own_name)))
    }

    fn addresses(&self, any: IpAddr, standard_port: u16) -> BTreeSet<SocketAddr> {
        let port = self.port.or(self.is_enabled.then_some(standard_port));
        let address = port.map(|port| SocketAddr::new(self.ip.unwrap_or(any), port));
        self.listeners.clone().unwrap_or_else(|| address.into_iter().collect())
    }
}
