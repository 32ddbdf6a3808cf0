//! Shell completions and man pages.

use std::process::Command;

use crate::local_cluster::{done, output};

#[tokio::test]
async fn bash_completes_commands_flags_and_values() {
    let dir = tempfile::tempdir().unwrap();
    let script = done(&["completions", "bash"], dir.path()).await;
    std::fs::write(dir.path().join("script"), script).unwrap();
    for (line, expected) in [
        ("bellwether conn", "connection"),
        ("bellwether queue list --unh", "--unhealthy"),
        ("bellwether queue list --sort rea", "ready"),
    ] {
        let complete = r#". ./script; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _bellwether "$1" "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
            echo "${COMPREPLY[@]}""#;
        let mut bash = Command::new("bash");
        bash.current_dir(dir.path()).args(["-c", complete, "bash"]).args(line.split(' '));
        assert_eq!(String::from_utf8(bash.output().unwrap().stdout).unwrap().trim(), expected);
    }
    for shell in ["zsh", "fish", "powershell", "elvish"] {
        assert!(done(&["completions", shell], dir.path()).await.contains("unhealthy"), "{shell}");
    }
}

#[tokio::test]
async fn a_man_page_is_printed_or_written_with_all_others() {
    let dir = tempfile::tempdir().unwrap();
    let page = done(&["man", "queue", "list"], dir.path()).await;
    assert!(page.contains("BELLWETHER-QUEUE-LIST") && page.contains(r"\-\-connect"), "{page}");
    let out = dir.path().join("new/man1");
    done(&["man", "--out", out.to_str().unwrap()], dir.path()).await;
    assert_eq!(std::fs::read_to_string(out.join("bellwether-queue-list.1")).unwrap(), page);
    assert!(out.join("bellwether.1").exists() && !out.join("bellwether-help.1").exists());
    let wrong = output(&["man", "queue", "lost"], dir.path()).await;
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("bellwether queue --help"));
}
