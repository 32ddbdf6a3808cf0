//! Tests of `demo` and `dev` with real processes, including their cleanup.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Far longer than any step takes, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(1);

pub fn bellwether(arguments: &[&str], temporary: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("BELLWETHER_") {
            command.env_remove(name);
        }
    }
    command.args(arguments).env("TMPDIR", temporary).kill_on_drop(true);
    command
}

pub async fn output(arguments: &[&str], temporary: &Path) -> Output {
    tokio::time::timeout(TIMEOUT, bellwether(arguments, temporary).output())
        .await
        .expect("the command timed out")
        .unwrap()
}

pub async fn done(arguments: &[&str], temporary: &Path) -> String {
    let output = output(arguments, temporary).await;
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Whether the process has exited or is a zombie.
fn is_gone(pid: u32) -> bool {
    match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('Z')),
        Err(_) => true,
    }
}

/// A process that is stopped until this is dropped.
struct Frozen(u32);

impl Frozen {
    fn new(pid: u32) -> Frozen {
        signal(pid, Signal::STOP);
        Frozen(pid)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        signal(self.0, Signal::CONT);
    }
}

/// A running `dev`.
pub struct Dev {
    process: Child,
    /// For `--connect`.
    pub addresses: String,
    amqp_addresses: Vec<String>,
    brokers: Vec<u32>,
}

impl Dev {
    /// Starts `dev` and parses its startup banner.
    pub async fn start(arguments: &[&str], temporary: &Path) -> Dev {
        let mut process = bellwether(arguments, temporary).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (mut addresses, mut amqp_addresses, mut brokers) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(line) =
            tokio::time::timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap()
        {
            let text: Vec<&str> = line.split_whitespace().collect();
            if let ["broker", _, address, "process", pid, ..] = text[..] {
                addresses.push(address.to_owned());
                brokers.push(pid.parse().unwrap());
            }
            amqp_addresses
                .extend(line.trim().strip_prefix("amqp://guest:guest@").map(str::to_owned));
            if line.contains("Ctrl-C stops the cluster") {
                break;
            }
        }
        assert!(!brokers.is_empty(), "the startup banner lists no brokers");
        Dev { process, addresses: addresses.join(","), amqp_addresses, brokers }
    }

    /// Sends SIGTERM and waits for `dev` to exit.
    pub async fn stop(mut self) {
        signal(self.process.id().unwrap(), Signal::TERM);
        let status = tokio::time::timeout(TIMEOUT, self.process.wait()).await.unwrap().unwrap();
        assert!(status.success(), "{status}");
        assert!(self.brokers.iter().all(|pid| is_gone(*pid)), "a broker was left behind");
    }
}

#[tokio::test]
async fn the_demo_loses_nothing_and_leaves_nothing_behind() {
    let temporary = tempfile::tempdir().unwrap();
    let printed = done(&["demo", "--json", "--count", "5000"], temporary.path()).await;
    let last: serde_json::Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    assert_eq!((&last["confirmed"], &last["lost"]), (&5000.into(), &0.into()));
    assert_eq!(last["received"], 5000);
    assert!(last["duplicates"].is_u64() && last["failover_ms"].is_u64(), "{last}");
    assert_eq!(last.as_object().unwrap().len(), 5, "{last}");
    assert_eq!(
        std::fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "the data directory was left behind"
    );
}

#[tokio::test]
async fn with_a_data_directory_all_state_survives_a_restart() {
    let temporary = tempfile::tempdir().unwrap();
    let data = temporary.path().join("kept");
    let start = [
        "dev",
        "--base-port",
        "0",
        "--amqp-base-port",
        "0",
        "--http-base-port",
        "0",
        "--data",
        data.to_str().unwrap(),
    ];

    let dev = Dev::start(&start, temporary.path()).await;
    let connect = dev.addresses.clone();
    done(
        &["exchange", "declare", "shop", "--kind", "fanout", "--connect", &connect],
        temporary.path(),
    )
    .await;
    done(&["queue", "declare", "orders", "--connect", &connect], temporary.path()).await;
    done(&["queue", "bind", "orders", "shop", "--connect", &connect], temporary.path()).await;
    done(
        &["publish", "--exchange", "shop", "apples", "pears", "plums", "--connect", &connect],
        temporary.path(),
    )
    .await;
    let first =
        done(&["consume", "orders", "--count", "1", "--connect", &connect], temporary.path()).await;
    assert_eq!(first, "apples\n");
    dev.stop().await;

    let dev = Dev::start(&start, temporary.path()).await;
    let connect = dev.addresses.clone();
    let rest = done(&["consume", "orders", "--connect", &connect], temporary.path()).await;
    assert_eq!(rest, "pears\nplums\n");
    let bound =
        done(&["queue", "describe", "orders", "--json", "--connect", &connect], temporary.path())
            .await;
    let bound: serde_json::Value = serde_json::from_str(&bound).unwrap();
    assert_eq!(bound["bindings"][0]["exchange"], "shop");
    dev.stop().await;
}

#[tokio::test]
async fn amqp_declarations_survive_a_restore_and_a_backup() {
    let temporary = tempfile::tempdir().unwrap();
    let start = ["dev", "--base-port", "0", "--amqp-base-port", "0", "--http-base-port", "0"];
    let dev = Dev::start(&start, temporary.path()).await;
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../management/backup/fixtures/definitions-format-8.json"
    );
    let copy = temporary.path().join("copy.json");
    for (command, file) in
        [("restore", fixture), ("restore", fixture), ("backup", copy.to_str().unwrap())]
    {
        done(&[command, file, "--connect", &dev.addresses], temporary.path()).await;
    }
    let read = |path: &Path| -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
    };
    assert_eq!(read(&copy), super::restore::as_saved_today(read(Path::new(fixture))));
    dev.stop().await;
}

#[tokio::test]
async fn backups_leave_out_exclusive_queues_and_their_bindings() {
    let dir = tempfile::tempdir().unwrap();
    let temporary = dir.path();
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
    let dev = Dev::start(&start, temporary).await;
    let at = dev.addresses.as_str();
    done(&["exchange", "declare", "shop", "--kind", "fanout", "--connect", at], temporary).await;
    done(&["queue", "declare", "orders", "--replicas", "1", "--connect", at], temporary).await;
    let consume = ["consume", "--exchange", "shop", "--key", "k", "--count", "1", "--connect", at];
    let mut consume = bellwether(&consume, temporary).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(consume.stderr.take().unwrap()).lines();
    let bound = tokio::time::timeout(TIMEOUT, errors.next_line()).await.unwrap().unwrap().unwrap();
    assert!(bound.starts_with("queue amq.gen-"), "{bound}");

    let (definitions, data) = (temporary.join("definitions.json"), temporary.join("data"));
    done(&["backup", definitions.to_str().unwrap(), "--connect", at], temporary).await;
    let saved =
        done(&["backup", "--data", data.to_str().unwrap(), "--connect", at], temporary).await;
    for text in [std::fs::read_to_string(definitions).unwrap(), saved] {
        assert!(text.contains("orders") && !text.contains("amq.gen-"), "{text}");
    }
    dev.stop().await;
}

#[tokio::test]
async fn brokers_die_with_the_process_that_started_them_even_when_it_is_killed() {
    let temporary = tempfile::tempdir().unwrap();
    let data = temporary.path().join("kept");
    let mut dev = Dev::start(
        &[
            "dev",
            "--base-port",
            "0",
            "--amqp-base-port",
            "0",
            "--http-base-port",
            "0",
            "--data",
            data.to_str().unwrap(),
        ],
        temporary.path(),
    )
    .await;
    dev.process.kill().await.unwrap();
    eventually("the end of every broker", || dev.brokers.iter().all(|pid| is_gone(*pid))).await;
}

#[tokio::test]
async fn a_killed_broker_of_dev_is_started_again_and_nothing_is_lost() {
    let temporary = tempfile::tempdir().unwrap();
    let dev = Dev::start(
        &["dev", "--base-port", "0", "--amqp-base-port", "0", "--http-base-port", "0"],
        temporary.path(),
    )
    .await;
    let connect = dev.addresses.clone();
    done(&["queue", "declare", "orders", "--connect", &connect], temporary.path()).await;
    done(
        &["publish", "--queue", "orders", "--count", "500", "--size", "100", "--connect", &connect],
        temporary.path(),
    )
    .await;
    signal(dev.brokers[0], Signal::KILL);
    eventually("the end of the broker", || is_gone(dev.brokers[0])).await;
    let received =
        done(&["consume", "orders", "--count", "500", "--connect", &connect], temporary.path())
            .await;
    assert_eq!(received.lines().count(), 500);
    assert_eq!(dev.amqp_addresses.len(), 3);
    let listens = || std::net::TcpStream::connect(&dev.amqp_addresses[0]).is_ok();
    eventually("the restarted broker's use of its AMQP port", listens).await;
    dev.stop().await;
}

#[tokio::test]
async fn a_subscription_receives_matching_messages_from_every_broker_and_leaves_no_queue() {
    let temporary = tempfile::tempdir().unwrap();
    let (temporary, dev) = (
        temporary.path(),
        Dev::start(&["dev", "--base-port", "0", "--http-base-port", "0"], temporary.path()).await,
    );
    let at = dev.addresses.as_str();
    done(&["exchange", "declare", "events", "--kind", "topic", "--connect", at], temporary).await;
    let consume =
        ["consume", "--exchange", "events", "--key", "order.*", "--count", "3", "--connect", at];
    let mut consume = bellwether(&consume, temporary);
    let mut consume = consume.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(consume.stderr.take().unwrap()).lines();
    let bound = tokio::time::timeout(TIMEOUT, errors.next_line()).await.unwrap().unwrap().unwrap();
    assert!(bound.starts_with("queue amq.gen-"), "{bound}");
    for broker in at.split(',') {
        for key in ["user.new", "order.new"] {
            let publish =
                ["publish", "--exchange", "events", "--key", key, key, "--connect", broker];
            done(&[&publish[..], &["--allow-unroutable"]].concat(), temporary).await;
        }
    }
    let consumed =
        tokio::time::timeout(TIMEOUT, consume.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(String::from_utf8(consumed.stdout).unwrap(), "order.new\n".repeat(3));
    let started = Instant::now();
    while done(&["queue", "list", "--json", "--connect", at], temporary).await.contains("amq.gen-")
    {
        assert!(started.elapsed() < TIMEOUT, "the queue outlived its connection");
    }
    dev.stop().await;
}

#[tokio::test]
async fn consume_exec_acks_only_what_its_command_has_processed() {
    let temporary = tempfile::tempdir().unwrap();
    let start = ["dev", "--base-port", "0", "--amqp-base-port", "0", "--http-base-port", "0"];
    let dev = Dev::start(&start, temporary.path()).await;
    let connect = ["--connect", dev.addresses.as_str()];
    let run = async |arguments: &[&str]| {
        let ran = output(&[arguments, &connect].concat(), temporary.path()).await;
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (ran.status.code(), text(ran.stdout), text(ran.stderr))
    };
    assert_eq!(run(&["queue", "declare", "jobs"]).await.0, Some(0));
    assert_eq!(run(&["publish", "--queue", "jobs", "a", "b"]).await.0, Some(0));

    let (code, printed, errors) = run(&["consume", "jobs", "--exec", "cat; exit 3"]).await;
    assert_eq!((code, printed.as_str()), (Some(1), "aaaaa"), "{errors}");
    let (code, _, errors) = run(&["consume", "jobs", "--follow", "--exec", "/no/such/file"]).await;
    assert!(code == Some(1) && errors.contains("was not found"), "{errors}");

    let fails_once = r#"cat; test -e "$TMPDIR/tried" || ! touch "$TMPDIR/tried""#;
    let (code, printed, errors) =
        run(&["consume", "jobs", "--count", "2", "--exec", fails_once]).await;
    assert_eq!((code, printed.as_str()), (Some(0), "aab"), "{errors}");

    // The output is read to its end, which a surviving `sleep` would hold up.
    let typed = ["publish", "--queue", "jobs", "--content-type", "application/json", "[1]"];
    assert_eq!(run(&typed).await.0, Some(0));
    let hangs_once = r#"test -e "$TMPDIR/hung" || { touch "$TMPDIR/hung"; sleep 600; }; cat"#;
    let limited = ["consume", "jobs", "--count=1", "--json", "--exec-timeout=2s", "--exec"];
    let (code, printed, errors) = run(&[&limited[..], &[hangs_once]].concat()).await;
    assert!(code == Some(0) && errors.contains("killed after 2s"), "{errors}");
    assert!(printed.contains(r#""x-failure-reason":"killed after 2s""#), "{printed}");

    assert_eq!(run(&["publish", "--queue", "jobs", "c"]).await.0, Some(0));
    let (_, _, errors) =
        run(&["consume", "jobs", "--exec", "printf 'one\\ntwo\\n\\n' >&2; exit 127"]).await;
    assert!(errors.starts_with("one\ntwo\n"), "{errors}");
    let printed = run(&["consume", "jobs", "--json"]).await.1;
    assert!(printed.contains(r#""x-failure-reason":"exit code 127: two""#), "{printed}");
    assert_eq!(run(&["consume", "jobs"]).await.1, "");
    dev.stop().await;
}

#[tokio::test]
async fn consume_and_get_name_the_missing_replicas_of_a_queue_below_min_isr() {
    let temporary = tempfile::tempdir().unwrap();
    let start = ["dev", "--base-port", "0", "--amqp-base-port", "0", "--http-base-port", "0"];
    let dev = Dev::start(&start, temporary.path()).await;
    let connect = ["--connect", dev.addresses.as_str()];
    let run =
        async |arguments: &[&str]| done(&[arguments, &connect].concat(), temporary.path()).await;
    run(&["queue", "declare", "jobs", "--min-isr", "3"]).await;
    run(&["publish", "--queue", "jobs", "a", "b"]).await;
    let described = run(&["queue", "describe", "jobs", "--json"]).await;
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    let leader = described["leader"].as_u64().expect("the queue has a leader") as usize;
    // `dev` would restart a killed broker.
    let follower = Frozen::new(dev.brokers[leader % dev.brokers.len()]);
    let connect = ["--connect", dev.addresses.split(',').nth(leader - 1).unwrap()];
    let explain = [&["queue", "explain", "jobs"][..], &connect].concat();
    let started = Instant::now();
    while !done(&explain, temporary.path()).await.contains("leads, refusing") {
        assert!(started.elapsed() < TIMEOUT, "the leader did not notice the loss");
    }
    for command in
        [&["consume", "jobs"][..], &["consume", "jobs", "--count", "1"], &["get", "jobs"]]
    {
        let arguments = [command, &["--timeout", "2s"], &connect].concat();
        let ran = output(&arguments, temporary.path()).await;
        let errors = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(1), "{command:?}: {errors}");
        assert!(errors.contains("than min-isr (3)"), "{command:?}: {errors}");
    }
    drop(follower);
    dev.stop().await;
}
