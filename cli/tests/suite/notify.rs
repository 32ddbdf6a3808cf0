//! Tests of the notifications that a broker sends to a systemd-style `NOTIFY_SOCKET`.

use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig, EmbeddedServer};
use rustix::process::{Pid, Signal, kill_process};

/// Far longer than any step takes, even on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A broker process for which the test acts as the service manager.
struct Service {
    broker: Child,
    manager: UnixDatagram,
    _coordinator: EmbeddedServer,
    _dir: tempfile::TempDir,
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Err(error) = self.broker.kill().and_then(|()| self.broker.wait().map(drop)) {
            eprintln!("the broker could not be killed: {error}");
        }
    }
}

impl Service {
    async fn start() -> Service {
        let dir = tempfile::tempdir().unwrap();
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let coordinator = embedded.serve(listener).unwrap();
        let socket = dir.path().join("notify");
        let manager = UnixDatagram::bind(&socket).unwrap();
        manager.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_bellwether"));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("BELLWETHER_") {
                command.env_remove(name);
            }
        }
        command
            .args(["serve", "--id", "1", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
            .args(["--embedded-coordinator", &coordinator.address().to_string(), "--data"])
            .arg(dir.path().join("data"))
            .env("BELLWETHER_PREPARE_BYTES", "0")
            .env("NOTIFY_SOCKET", &socket)
            .env("WATCHDOG_USEC", "2000000")
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let broker = command.spawn().unwrap();
        Service { broker, manager, _coordinator: coordinator, _dir: dir }
    }

    /// Returns the next notification that starts with `text`.
    fn wait_for(&self, text: &str) -> String {
        let mut bytes = [0; 4096];
        loop {
            let length = self
                .manager
                .recv(&mut bytes)
                .unwrap_or_else(|error| panic!("{text} was not received: {error}"));
            let notification = String::from_utf8_lossy(&bytes[..length]).into_owned();
            if notification.starts_with(text) {
                return notification;
            }
        }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.broker.id()).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_sends_ready_watchdog_reloading_and_stopping_notifications() {
    let mut service = Service::start().await;
    service.wait_for("READY=1");
    service.wait_for("WATCHDOG=1");
    service.wait_for("WATCHDOG=1");
    service.signal(Signal::HUP);
    assert!(service.wait_for("RELOADING=1").contains("MONOTONIC_USEC="));
    service.wait_for("READY=1");
    service.signal(Signal::TERM);
    service.wait_for("STOPPING=1");
    assert!(service.broker.wait().unwrap().success());
}
