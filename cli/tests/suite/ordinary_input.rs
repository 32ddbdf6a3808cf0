//! Input as people type and save it: it works, or it gets a message that names the cause.

use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;

use crate::local_cluster::{Dev, TIMEOUT, bellwether};

/// Runs commands in a temporary working directory, with `home` below it as the home directory.
struct Shell {
    dir: tempfile::TempDir,
    /// Flags that are added to every command.
    flags: String,
}

#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    out: String,
    error: String,
}

impl Shell {
    fn new() -> Shell {
        Shell { dir: tempfile::tempdir().unwrap(), flags: String::new() }
    }

    /// A shell for the virtual host `eu west` of a new cluster, which has the queue `orders.eu`.
    async fn with_cluster() -> (Shell, Dev) {
        let mut shell = Shell::new();
        let start = [
            "dev",
            "--brokers",
            "1",
            "--base-port",
            "0",
            "--amqp-base-port",
            "0",
            "--http-base-port",
            "0",
        ];
        let dev = Dev::start(&start, shell.path()).await;
        shell.flags = format!("--connect {} --vhost 'eu west'", dev.addresses);
        shell.done("queue declare orders.eu --replicas 1").await;
        (shell, dev)
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    async fn run(&self, line: &str, input: &str) -> Ran {
        let words = shlex::split(&format!("{line} {}", self.flags)).unwrap();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let mut command = bellwether(&words, self.path());
        command.current_dir(self.path()).env("HOME", self.path().join("home"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
        let output =
            tokio::time::timeout(TIMEOUT, child.wait_with_output()).await.unwrap().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: output.status.code(), out: text(output.stdout), error: text(output.stderr) }
    }

    async fn done(&self, line: &str) -> Ran {
        let ran = self.run(line, "").await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
        ran
    }

    async fn refuses(&self, line: &str, cause: &str) {
        let ran = self.run(line, "").await;
        assert!(ran.code == Some(2) && ran.error.contains(cause), "{line}: {ran:?}");
    }
}

#[tokio::test]
async fn values_past_a_limit_are_refused_before_anything_is_tried() {
    let mut shell = Shell::new();
    shell.refuses("demo --size 17MiB", "limit is 16MiB").await;
    shell.refuses("serve --config /dev/zero", "larger than").await;
    shell.flags = "--connect 127.0.0.1:1".to_owned();
    std::fs::File::create(shell.path().join("large")).unwrap().set_len(17 << 20).unwrap();
    for (line, cause) in [
        ("publish --queue q --count 1 --size 17MiB", "limit is 16MiB"),
        ("bench --size 17MiB", "limit is 16MiB"),
        ("publish --queue q --file large", "size limit"),
        ("request q --file large", "size limit"),
        ("get q --wait 500000000000y", "too long"),
        ("publish --queue q --user u --password-file -", "both the password and messages"),
    ] {
        shell.refuses(line, cause).await;
    }
}

#[tokio::test]
async fn print_config_runs_the_same_checks_as_startup() {
    let shell = Shell::new();
    std::fs::write(shell.path().join("wide.toml"), b"i\0d\0").unwrap();
    for (flags, cause) in [
        ("--prefetch-max 0", "the allowed range is 1 to"),
        ("--log a=b=c", "give a level"),
        ("--zookeeper h:x", "not a port"),
        ("--listen 7400", "write it like"),
        ("--tls-cert a.pem", "--tls-key"),
        ("--config wide.toml", "line 1 cannot be read as UTF-8"),
        ("--data wide.toml", "not a directory"),
        ("--listen 127.0.0.1:1 --peer-listen 127.0.0.1:1", "both use port 1"),
    ] {
        shell.refuses(&format!("serve --print-config {flags}"), cause).await;
    }
    let ambiguous = shell.done("serve --print-config --zookeeper h1/a,h2/b --login off").await;
    assert!(ambiguous.error.contains("one chroot"), "{ambiguous:?}");
    let warned = shell.done("serve --print-config --replace-after 1M --log verbose").await.error;
    assert!(
        warned.contains("1M means months") && warned.contains("\"verbose\" is not"),
        "{warned}"
    );
}

#[tokio::test]
async fn a_tilde_is_the_home_directory_unless_the_literal_path_holds_data() {
    let shell = Shell::new();
    assert_eq!(shell.done("certs ca --dir ~/new").await.error, "");
    assert!(shell.path().join("home/new/ca.crt").exists() && !shell.path().join("~").exists());

    std::fs::write(shell.path().join("b.toml"), "tls-cert = '~/a'\ntls-key = '~/b'").unwrap();
    let home = shell.path().join("home");
    shell.refuses("serve --print-config --config b.toml", home.to_str().unwrap()).await;

    shell.done("certs ca --dir ./~/old").await;
    let kept = shell.done("certs client alice --dir ~/old").await;
    assert!(kept.error.contains("directory named ~"), "{kept:?}");
    assert!(shell.path().join("~/old/alice.crt").exists());
}

#[tokio::test]
async fn lines_and_files_are_published_with_the_expected_bodies() {
    let (shell, dev) = Shell::with_cluster().await;
    std::fs::write(shell.path().join("a.json"), "{\r\n}\n").unwrap();
    for (flags, input) in
        [("", "\u{feff}one\r\n"), ("--raw", "two\r\n"), ("--file a.json --file -", "three\nfour")]
    {
        let ran = shell.run(&format!("publish --queue orders.eu {flags}"), input).await;
        assert_eq!((ran.code, ran.error.as_str()), (Some(0), ""));
    }
    assert!(shell.done("publish --queue orders.eu -").await.error.contains("--file -"));
    let received = shell.done("consume orders.eu --count 5 --json").await.out;
    let body = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["body"].take();
    let bodies: Vec<_> = received.lines().map(body).collect();
    assert_eq!(bodies, ["one", "two\r", "{\r\n}\n", "three\nfour", "-"]);
    dev.stop().await;
}

#[tokio::test]
async fn the_virtual_host_can_come_from_the_environment_and_a_dash_is_a_pipe() {
    let (shell, dev) = Shell::with_cluster().await;
    let mut purge =
        bellwether(&["queue", "purge", "orders.eu", "--connect", &dev.addresses], shell.path());
    let purged = purge.env("BELLWETHER_VHOST", "eu west").output().await.unwrap();
    assert!(purged.status.success(), "{purged:?}");
    let saved = shell.done("backup -").await;
    assert!(saved.error.contains("to standard output"), "{saved:?}");
    let restored = shell.run("restore -", &saved.out.replace("orders.eu", "orders.us")).await;
    assert!(restored.out.contains("1 queue,"), "{restored:?}");
    dev.stop().await;
}

#[tokio::test]
async fn unbind_and_policy_set_report_what_they_matched() {
    let (shell, dev) = Shell::with_cluster().await;
    shell.done("exchange declare shop --type topic").await;
    shell.done("exchange declare audit").await;
    for ends in ["queue {} orders.eu shop", "exchange {} audit shop"] {
        let (bind, unbind) = (ends.replace("{}", "bind"), ends.replace("{}", "unbind"));
        shell.done(&format!("{bind} --routing-key eu.#")).await;
        let missed = shell.done(&unbind).await.out;
        assert!(missed.starts_with("nothing was removed") && missed.contains("eu.#"), "{missed}");
        let removed = shell.done(&format!("{unbind} --key eu.#")).await.out;
        assert!(removed.contains("no longer bound"), "{removed}");
    }
    let prefix = shell.done(r"policy set p '^orders\.' --max-length 1").await;
    assert!(
        prefix.out.contains("0 of 1 queue") && prefix.error.contains("whole name"),
        "{prefix:?}"
    );
    let whole = shell.done(r"policy set p 'orders\..*' --message-ttl 1M").await;
    assert!(whole.out.contains("1 of 1 queue") && whole.error.contains("months"), "{whole:?}");
    dev.stop().await;
}

#[tokio::test]
async fn output_is_escaped_and_suggested_commands_run_as_printed() {
    let (mut shell, dev) = Shell::with_cluster().await;
    shell.done("exchange declare sorter --kind headers").await;
    for line in [
        "queue bind orders.eu sorter --header 'a=\x1b[2J\nb'",
        "queue describe orders.eu",
        "exchange describe sorter",
    ] {
        let shown = shell.done(line).await.out;
        assert!(shown.contains(r"a=\u{1b}[2J\nb"), "{shown}");
    }
    let refusal = shell.run("queue purge missing", "").await.error;
    let suggested = refusal.split('`').nth(1).unwrap().strip_prefix("bellwether ").unwrap();
    shell.flags.clear();
    assert!(suggested.contains("--connect"), "{refusal}");
    assert!(shell.done(suggested).await.out.contains("orders.eu"), "{refusal}");
    dev.stop().await;
}
