//! Ports that other machines can use without a login, worded for a broker's log, `cluster status`
//! and the web UI. They are a choice of configuration, so they do not make a cluster unhealthy.

use std::collections::BTreeMap;

use bellwether_client::stats::OpenPort;

use super::text::brokers;

/// The setting of the only port that exposes neither messages nor users.
pub const METRICS_SETTING: &str = "admin-listen";

/// What the port of `setting` exposes, and how to close it.
pub fn risk(setting: &str) -> &'static str {
    match setting {
        "listen" => {
            "anyone who connects can read and change every queue, and create administrators. Set \
             login = \"required\", with TLS"
        }
        "peer-listen" => {
            "anyone who connects can act as a broker, and read and change every queue. Require TLS \
             between brokers (peer-tls-cert)"
        }
        "zookeeper" => {
            "anyone who connects can change all metadata, and create administrators. Set \
             zookeeper-auth to a login"
        }
        METRICS_SETTING => {
            "anyone who connects can read the metrics, which name queues. Restrict it with a \
             firewall, or listen on 127.0.0.1"
        }
        _ if ["mqtt-", "stomp-", "websocket-"].iter().any(|it| setting.starts_with(it)) => {
            "anyone who connects has the permissions of the anonymous user. Keep them narrow, or \
             unset mqtt-anonymous-user and stomp-anonymous-user"
        }
        _ => "see the broker's log",
    }
}

/// One line per setting, with the brokers that share it. The metrics port comes last.
pub fn lines<'a>(ports: impl IntoIterator<Item = &'a OpenPort>) -> Vec<String> {
    let mut groups: BTreeMap<(bool, &str), Vec<&OpenPort>> = BTreeMap::new();
    for port in ports {
        groups.entry((port.setting == METRICS_SETTING, &port.setting)).or_default().push(port);
    }
    let lines = groups.into_iter().map(|((_, setting), ports)| {
        let ids: Vec<_> = ports.iter().map(|port| port.broker).collect();
        let mut addresses: Vec<&str> = ports.iter().map(|port| port.address.as_str()).collect();
        addresses.dedup();
        let who = brokers(&ids);
        let addresses = addresses.join(", ");
        format!("No login on {setting} of {who} ({addresses}): {}.", risk(setting))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use bellwether_client::BrokerId;

    use super::*;

    #[test]
    fn brokers_share_a_line_and_the_metrics_port_comes_last() {
        let ports = [(1, "admin-listen", "a:2"), (1, "listen", "a:1"), (2, "listen", "b:1")]
            .map(|(id, setting, at)| OpenPort::new(BrokerId(id), setting.into(), at.into()));
        let [first, last] = &lines(&ports)[..] else { panic!("{:?}", lines(&ports)) };
        assert!(first.starts_with("No login on listen of brokers 1 and 2 (a:1, b:1): "), "{first}");
        assert!(
            last.contains("broker 1 (a:2): anyone who connects can read the metrics"),
            "{last}"
        );
    }
}
