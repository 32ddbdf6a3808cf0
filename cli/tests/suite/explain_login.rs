//! The providers' sections of the config file, and `explain-login`.

use bellwether_identity::fixtures::Issuer;
use serde_json::{Value, json};
use tokio::process::Command;

/// Returns the exit code, and standard output followed by standard error.
async fn run(line: &str, config: &str, token: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("b.toml"), config).unwrap();
    std::fs::write(dir.path().join("token"), format!("{token}\r\n")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether"));
    command.current_dir(&dir).env_clear().args(line.split(' ')).args(["--config", "b.toml"]);
    let output = command.output().await.unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn a_token_is_explained_and_never_printed() {
    let issuer = Issuer::start().await;
    let line = "explain-login --token-file token";
    let config = issuer.settings();
    let valid = issuer.token(json!({"scope": "openid broker.read:*/{sub}"}));
    let found: Value = run(&format!("{line} --json"), &config, &valid).await.1.parse().unwrap();
    assert_eq!(found["permissions"], json!(["read:*/app"]));
    assert_eq!(found["ignored"][0]["name"], "openid");
    for (claims, is_down, expected_code, expected) in [
        (json!({}), false, 0, "app (oauth)"),
        (json!({"scope": "a\u{1b}[2J"}), false, 1, "lacks the scope prefix"),
        (json!({"exp": 1}), false, 1, "expired at 1970"),
        (json!({}), true, 1, "status 503"),
    ] {
        issuer.set_down(is_down);
        let token = issuer.token(claims);
        let (code, text) = run(line, &config, &token).await;
        assert!(code == Some(expected_code) && text.contains(expected), "{text}");
        assert!(!text.contains(&token[..20]) && !text.contains('\u{1b}'), "{text}");
    }
}

#[tokio::test]
async fn print_config_checks_the_sections_and_hides_their_secrets() {
    let issuer = Issuer::start().await;
    let config = issuer.settings() + "ui-client-id = 'ui'\nui-client-secret = 'hunter2'\n";
    for (more, expected_code, expected) in [
        ("", 0, "ui-client-id = \"ui\""),
        ("id = 1", 2, "move it above the first section"),
        ("timeout = '0s'", 2, "b.toml: [oauth] timeout"),
    ] {
        let (code, text) = run("serve --print-config", &format!("{config}{more}"), "").await;
        assert!(code == Some(expected_code) && text.contains(expected), "{text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}
