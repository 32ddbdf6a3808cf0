//! No output holds a password or a key, wherever it was put by mistake.

use std::process::Command;

const SECRET: &str = "aHVudGVyMmh1bnRlcjJodW50ZXIyaHVudGVyMmh1bnRlcjJodW50ZXIyaHVudGVy";

#[test]
fn a_misplaced_secret_is_never_printed() {
    let key = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----\n");
    let url = format!("https://app:{SECRET}@localhost:1");
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("broker.toml"), format!("zookeeper-auth = u:{SECRET}\n"))
        .unwrap();
    let environment = [("BELLWETHER_TLS_KEY", &key), ("BELLWETHER_OTLP_ENDPOINT", &url)];
    for arguments in [
        &["serve", "--config", "broker.toml"][..],
        &["serve", "--tls-key", &key],
        &["serve", "--help"],
        &["serve", "--print-config"],
        &["serve", "--id", "1", "--zookeeper", &url],
        &["serve", "--id", "1", "--zookeeper", "127.0.0.1:1"],
        &["queue", "list", "--connect", &url],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether"));
        command.current_dir(dir.path()).env_clear().envs(environment).args(arguments);
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.is_empty() && !text.contains(&SECRET[..12]), "{arguments:?}: {text}");
    }
}

#[test]
fn a_secret_in_an_unexpected_form_is_never_printed() {
    let one_line = format!("-----BEGIN PRIVATE KEY----- {SECRET} -----END PRIVATE KEY-----");
    let (login, address) = (format!("u:{SECRET}"), format!("u:{SECRET}@127.0.0.1:1"));
    let with_comma = format!("amqp://u:{SECRET},x@127.0.0.1:1");
    for (line, variable, value, expected) in [
        ("serve --help", "TLS_KEY", one_line.as_str(), "BELLWETHER_TLS_KEY]"),
        ("get --help", "CONNECT_TLS_KEY", &one_line, "BELLWETHER_CONNECT_TLS_KEY]"),
        ("serve --print-config --tls-cert a", "TLS_KEY", SECRET, "base64"),
        ("queue list --tls-cert a", "CONNECT_TLS_KEY", SECRET, "base64"),
        ("queue list", "USER", &login, "only a name"),
        ("serve --print-config", "ZOOKEEPER", &address, "not shown"),
        ("serve --print-config", "OTLP_ENDPOINT", &address, "not shown"),
        ("queue list", "CONNECT", &with_comma, "--password-file"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether"));
        command.env_clear().env(format!("BELLWETHER_{variable}"), value).args(line.split(' '));
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected) && !text.contains(&SECRET[..12]), "{line}: {text}");
    }
}
