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
