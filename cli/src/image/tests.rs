//! Tests of the `rabbitmq.conf` reader. integration-tests/image/ runs the entry point itself.

use super::*;

fn translated(text: &str) -> Result<Plan, String> {
    let variables = Variables::from([("NAME".to_owned(), "shop".to_owned())]);
    let mut plan = Plan::default();
    translate::apply(&conf::parse("a.conf", text, &variables)?, &Given::default(), &mut plan)?;
    Ok(plan)
}

fn error(text: &str) -> String {
    translated(text).err().unwrap_or_else(|| panic!("{text:?} was accepted"))
}

#[test]
fn the_image_defaults_are_those_of_the_dockerfile() {
    let dockerfile = include_str!("../../../deploy/Dockerfile");
    for (key, value) in given::IMAGE_DEFAULTS {
        assert!(dockerfile.contains(&format!("{}={value} ", layers::variable_of(key))), "{key}");
    }
}

#[test]
fn keys_become_settings() {
    for (text, key, value) in [
        ("default_vhost=a=b c # comment", "default-vhost", "a=b c"),
        ("default_vhost = 'a#b' # comment", "default-vhost", "a#b"),
        ("default_vhost = \"a\"", "default-vhost", "\"a\""),
        ("default_vhost = $(NAME)-$(NAME)$", "default-vhost", "shop-shop$"),
        ("default_vhost = a\ndefault_vhost = b", "default-vhost", "b"),
        ("# Windows\r\n\tdefault_vhost = a \r\n", "default-vhost", "a"),
        ("# comment\rdefault_vhost = a\r", "default-vhost", "a"),
        ("default_user = guest", "default-password", "guest"),
        ("listeners.tcp.1 = :::5673", "amqp-listen", "[::]:5673"),
        ("listeners.tcp.a = 1\nlisteners.tcp.default = 2", "amqp-listen", "0.0.0.0:2"),
        ("management.tcp.port = 80\nmanagement.tcp.ip = ::1", "http-listen", "[::1]:80"),
        ("management.load_definitions = /d.json", "definitions", "/d.json"),
        ("definitions.local.path = /d.json", "definitions", "/d.json"),
        ("default_pass = True", "default-password", "True"),
        (
            "mqtt.listeners.tcp.1 = 1\nmqtt.listeners.tcp.2 = :::2",
            "mqtt-listen",
            "0.0.0.0:1,[::]:2",
        ),
        ("web_stomp.tcp.port = 80\nweb_stomp.tcp.ip = ::1", "websocket-listen", "[::1]:80"),
        ("stomp.default_user = web\nstomp.default_pass = a", "stomp-anonymous-user", "web"),
        ("anonymous_login_user = device", "mqtt-anonymous-user", "device"),
        ("prometheus.tcp.port = 9419", "admin-listen", "0.0.0.0:7420,0.0.0.0:9419"),
        ("mqtt.vhost = a", "mqtt-vhost", "a"),
        ("mqtt.sparkplug = true", "mqtt-sparkplug", "true"),
        ("stream.listeners.tcp.1 = 5552", "stream-listen", "0.0.0.0:5552"),
        ("stream.advertised_host = a\nstream.advertised_port = 1", "stream-advertise", "a:1"),
        ("proxy_protocol = True", "amqp-proxy-protocol", "true"),
        ("max_message_size = 65536", "message-bytes-max", "65536"),
        ("max_message_size = 134217728", "message-bytes-max", "16777216"),
        ("handshake_timeout = 30000", "handshake-timeout", "30000ms"),
    ] {
        assert!(layers::keys().contains(&key.to_owned()), "{key}");
        let plan = translated(&format!("{text}\ndefault_user = guest")).unwrap();
        assert_eq!(plan.settings[key], value, "{text:?}");
    }
}

#[test]
fn settings_that_protect_the_broker_or_form_a_cluster_are_refused() {
    for (line, advice) in [
        ("listeners.ssl.default = 5671", "BELLWETHER_TLS_CERT"),
        ("ssl_options.verify = verify_peer", "BELLWETHER_TLS_CERT"),
        ("management.listener.ssl = true", "BELLWETHER_TLS_CERT"),
        ("mqtt.listeners.ssl.default = 8883", "BELLWETHER_TLS_CERT"),
        ("listeners.tcp = none", "IP:PORT"),
        ("auth_backends.1 = ldap", "logins"),
        ("auth_mechanisms.1 = EXTERNAL", "logins"),
        ("management.oauth_enabled = true", "logins"),
        ("management.disable_basic_auth = true", "logins"),
        ("default_user_tags.administrator = false", "logins"),
        ("default_permissions.write = ^$", "logins"),
        ("loopback_users.admin = true", "logins"),
        ("loopback_users.guest = true\ndefault_user = guest", "logins"),
        ("definitions.import_backend = https", "local_filesystem"),
        ("cluster_formation.peer_discovery_backend = k8s", "BELLWETHER_ZOOKEEPER"),
    ] {
        let error = error(line);
        let key = line.split(' ').next().unwrap();
        assert!(error.starts_with(&format!("{key} (a.conf, line 1) ")), "{error}");
        assert!(error.contains(advice), "{error}");
    }
}

#[test]
fn settings_that_change_nothing_are_accepted_and_the_others_are_named() {
    let text = "heartbeat = 30\nloopback_users.guest = false\nauth_backends.1 = internal\n\
                management.listener.ssl = false\ndefault_user = a\ndefault_pass = b";
    assert_eq!(translated(text).unwrap().warnings, ["ignoring heartbeat (a.conf, line 1)"]);
}

#[test]
fn a_restated_default_does_not_stop_the_start() {
    for line in [
        "password_hashing_module = rabbit_password_hashing_sha256",
        "management.oauth_enabled = false",
        "management.oauth_initiated_logon_type = sp_initiated",
        "management.disable_basic_auth = false",
        "mqtt.ssl_cert_login = false",
        "ssl_handshake_timeout = 5000",
        "num_acceptors.ssl = 1",
        "stomp.num_acceptors.ssl = 10",
        "auth_mechanisms.3 = ANONYMOUS",
        "ssl_options.fail_if_no_peer_cert = false",
    ] {
        assert!(translated(line).unwrap().settings.is_empty(), "{line}");
    }
}

#[test]
fn a_setting_that_applications_notice_says_what_holds_instead() {
    for (line, advice) in [
        ("max_message_size = 134217728", "the limit is 16777216"),
        ("handshake_timeout = 120000", "the limit is 60000ms"),
        ("consumer_timeout = 900000", "policy key consumer-timeout"),
        ("default_queue_type = quorum", "--default-queue-type"),
    ] {
        let warnings = translated(line).unwrap().warnings;
        assert!(matches!(&warnings[..], [one] if one.contains(advice)), "{warnings:?}");
    }
}

#[test]
fn common_settings_of_the_first_user_only_warn() {
    let plan = translated("default_user_tags.management = true\nloopback_users = none").unwrap();
    let [tags, guest] = &plan.warnings[..] else { panic!("{:?}", plan.warnings) };
    assert!(tags.contains("is an administrator") && guest.contains("RABBITMQ_DEFAULT_USER"));
}

#[test]
fn event_plugin_selects_rabbitmqs_rule_for_events() {
    let entries = super::protocols::enabled("enabled_plugins", "[rabbitmq_event_exchange].");
    let plan = translated(&format!("{} = true", entries[0].key)).unwrap();
    assert_eq!(plan.settings["open-events"], "true");
}

#[test]
fn errors_give_the_line_and_never_the_value() {
    for line in [
        "default_pass hunter2",
        "default_pass: hunter2==",
        "default_pass = 'hunter'2",
        "default_pass = #hunter2",
        "default_pass = $(hunter2)",
        "default_pass = hunter\0",
        "default_pass = encrypted:hunter2",
        "include hunter.conf",
        &format!("default_pass = {}", "hunter$(NAME)".repeat(500)),
    ] {
        let error = error(&format!("default_user = a\r\n{line}"));
        assert!(error.contains("a.conf, line 2") && !error.contains("hunter"), "{error}");
    }
}

#[test]
fn half_of_a_first_user_is_refused() {
    assert!(error("default_user = admin").contains("RABBITMQ_DEFAULT_PASS"));
    assert!(error("default_pass = secret").contains("RABBITMQ_DEFAULT_USER"));
}

#[test]
fn plugins_open_their_ports_unless_the_settings_forbid_it() {
    let text = "stomp.listeners.tcp = none\nmqtt.allow_anonymous = false\nmqtt.default_user = a";
    let mut entries = conf::parse("a.conf", text, &Variables::new()).unwrap();
    entries.extend(protocols::enabled("plugins", "[rabbitmq_web_mqtt,rabbitmq_web_stomp]."));
    let mut plan = Plan::default();
    translate::apply(&entries, &Given::default(), &mut plan).unwrap();
    let ports =
        [("mqtt-listen", "0.0.0.0:1883"), ("websocket-listen", "0.0.0.0:15674,0.0.0.0:15675")];
    assert_eq!(plan.settings, BTreeMap::from(ports.map(|(key, value)| (key, value.to_owned()))));
    assert!(protocols::enabled("plugins", "[]. % rabbitmq_mqtt").is_empty());
}

#[test]
fn discovery_counts_as_a_single_node_only_if_it_can_find_no_other() {
    for (keys, is_single) in [
        ("peer_discovery_backend = classic_config", true),
        ("peer_discovery_backend = rabbit_peer_discovery_classic_config", true),
        ("classic_config.nodes.1 = rabbit@mq1", true),
        ("classic_config.nodes.1 = rabbit@mq2", false),
        ("classic_config.nodes.1 = rabbit@mq1\nclassic_config.nodes.2 = hare@mq1", false),
        ("peer_discovery_backend = k8s", false),
        ("peer_discovery_backend = k8s\ntarget_cluster_size_hint = 1", true),
        ("peer_discovery_backend = k8s\ntarget_cluster_size_hint = 3", false),
    ] {
        let text = format!("\n{keys}").replace('\n', "\ncluster_formation.");
        let variables = Variables::new();
        let entries = conf::parse("a.conf", &text, &variables).unwrap();
        assert_eq!(discovery::is_single_node(&entries, &variables, "mq1.lan"), is_single, "{keys}");
    }
}

#[test]
fn the_http_backend_becomes_a_login_service() {
    let paths =
        ["user", "vhost", "resource"].map(|it| format!("auth_http.{it}_path = http://a/\n"));
    let cache =
        "auth_backends.1 = cache\nauth_cache.cached_backend = http\nauth_cache.cache_ttl = 5000";
    let keys = translated(&(paths.concat() + cache)).unwrap().login_service.unwrap();
    assert!(keys.contains(r#"cache-ttl = "5000ms""#) && keys.contains(r#""get""#), "{keys}");
    bellwether_identity::Settings::default().default_login_service(&keys).unwrap();
    assert!(translated(&paths.concat()).unwrap().login_service.is_none());
    assert!(error("auth_backends.1 = http").contains("auth_http.user_path"));
    assert!(error("auth_http.ssl_options.verify = verify_none").contains("cannot apply"));
    assert!(error("auth_backends.1.authn = http").contains("cannot apply"));
}
