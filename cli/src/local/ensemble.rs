//! The ZooKeeper ensemble that `--zookeeper` starts: three Java processes on loopback. They exit
//! when this process does, even if it is killed.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, sleep, timeout};

use super::child::tail;
use crate::outcome::Failure;

const SERVERS: usize = 3;
/// The variable that selects a ZooKeeper other than Debian's.
const CLASS_PATH_VARIABLE: &str = "BELLWETHER_ZOOKEEPER_CLASSPATH";
const DEBIAN_JARS: [&str; 2] =
    ["/usr/share/java/zookeeper.jar", "/usr/share/java/slf4j-simple.jar"];
/// Allows for three JVMs that start at once on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Runs its arguments, and kills their process group when its standard input closes.
const LIFELINE_SCRIPT: &str =
    r#"exec 3<&0; { read -r _ <&3; kill -9 0; } & exec "$@" </dev/null 3<&-"#;

/// Three running servers. Dropping the ensemble kills them.
#[derive(Debug)]
pub struct Ensemble {
    servers: Vec<Server>,
}

#[derive(Debug)]
struct Server {
    child: Child,
    _lifeline: ChildStdin,
    ports: ServerPorts,
    log: PathBuf,
}

#[derive(Debug)]
struct ServerPorts {
    client: ReservedPort,
    quorum: ReservedPort,
    election: ReservedPort,
}

/// A free port that the kernel gives to no other socket, although a server can listen on it.
#[derive(Debug)]
struct ReservedPort {
    address: SocketAddr,
    _socket: TcpSocket,
}

impl Ensemble {
    /// Starts the servers with their data in `dir`, and waits until all of them serve.
    pub async fn start(dir: &Path) -> Result<Ensemble, Failure> {
        let class_path = class_path()?;
        let mut ensemble = Ensemble::launch(dir, &class_path)
            .map_err(|error| Failure::NotDone(format!("cannot start ZooKeeper: {error}")))?;
        let deadline = Instant::now() + READY_TIMEOUT;
        for index in 0..SERVERS {
            while !ensemble.servers[index].is_serving().await {
                ensemble.servers.iter_mut().try_for_each(Server::check_running)?;
                if Instant::now() > deadline {
                    let why = format!("it was not ready within {READY_TIMEOUT:?}");
                    return Err(ensemble.servers[index].start_failure(&why));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(ensemble)
    }

    /// The client address and the process id of each server.
    pub fn servers(&self) -> impl Iterator<Item = (SocketAddr, Option<u32>)> {
        self.servers.iter().map(|server| (server.ports.client.address, server.child.id()))
    }

    /// Kills the servers, which have synced every write, and waits until they have exited.
    pub async fn stop(&mut self) {
        for server in &mut self.servers {
            if let Err(error) = server.child.kill().await {
                eprintln!("warning: a ZooKeeper server could not be killed: {error}");
            }
        }
    }

    fn launch(dir: &Path, class_path: &OsString) -> io::Result<Ensemble> {
        let ports = (0..SERVERS).map(|_| ServerPorts::reserve()).collect::<io::Result<Vec<_>>>()?;
        let members = (1..).zip(&ports).map(|(id, ServerPorts { quorum, election, .. })| {
            format!("server.{id}={}:{}\n", quorum.address, election.address.port())
        });
        let members = members.collect::<Vec<_>>().concat();
        let servers = (1..).zip(ports).map(|(id, ports)| {
            let dir = dir.join(format!("server-{id}"));
            configure(&dir, id, ports.client.address, &members)?;
            Server::launch(&dir, ports, class_path)
        });
        Ok(Ensemble { servers: servers.collect::<io::Result<_>>()? })
    }
}

impl Server {
    fn launch(dir: &Path, ports: ServerPorts, class_path: &OsString) -> io::Result<Server> {
        let log = dir.join("log");
        let output = OpenOptions::new().create(true).append(true).open(&log)?;
        let mut child = Command::new("/bin/sh")
            .args(["-c", LIFELINE_SCRIPT, "zookeeper", "java"])
            .args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"])
            // In KiB. By default, each transaction log starts with 64 MiB.
            .arg("-Dzookeeper.preAllocSize=1024")
            .arg("-cp")
            .arg(class_path)
            .args(["org.apache.zookeeper.server.quorum.QuorumPeerMain", "./zoo.cfg"])
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Ctrl-C must not reach the server, because the brokers need it while they stop.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let lifeline = child.stdin.take().expect("its standard input is piped");
        Ok(Server { child, _lifeline: lifeline, ports, log })
    }

    /// Whether the server is part of a quorum.
    async fn is_serving(&self) -> bool {
        let status = async {
            let mut stream = TcpStream::connect(self.ports.client.address).await?;
            stream.write_all(b"srvr").await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            io::Result::Ok(answer)
        };
        matches!(timeout(ANSWER_TIMEOUT, status).await, Ok(Ok(answer)) if answer.contains("Mode: "))
    }

    fn check_running(&mut self) -> Result<(), Failure> {
        match self.child.try_wait()? {
            Some(status) => Err(self.start_failure(&format!("it ended with {status}"))),
            None => Ok(()),
        }
    }

    fn start_failure(&self, why: &str) -> Failure {
        Failure::NotDone(format!(
            "a ZooKeeper server did not start: {why}. It needs `java` on the PATH, and ZooKeeper \
             3.6 or later. End of its log, {}:\n{}",
            self.log.display(),
            tail(&self.log)
        ))
    }
}

impl ServerPorts {
    fn reserve() -> io::Result<ServerPorts> {
        Ok(ServerPorts {
            client: ReservedPort::new()?,
            quorum: ReservedPort::new()?,
            election: ReservedPort::new()?,
        })
    }
}

impl ReservedPort {
    fn new() -> io::Result<ReservedPort> {
        // Linux lets two sockets with SO_REUSEADDR share a port if only one of them listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(ReservedPort { address: socket.local_addr()?, _socket: socket })
    }
}

fn class_path() -> Result<OsString, Failure> {
    if let Some(given) = std::env::var_os(CLASS_PATH_VARIABLE) {
        // A server runs in its own directory.
        let entries = std::env::split_paths(&given).filter(|entry| entry != Path::new(""));
        let entries = entries.map(std::path::absolute).collect::<io::Result<Vec<_>>>()?;
        return std::env::join_paths(entries)
            .map_err(|error| Failure::usage(format!("{CLASS_PATH_VARIABLE}: {error}")));
    }
    match DEBIAN_JARS.iter().find(|jar| !Path::new(jar).exists()) {
        None => Ok(DEBIAN_JARS.join(":").into()),
        Some(missing) => Err(Failure::NotDone(format!(
            "ZooKeeper is not installed ({missing} is missing). Install it with `sudo apt-get \
             install --no-install-recommends zookeeper`, or set {CLASS_PATH_VARIABLE} to its \
             jars, such as '/opt/zookeeper/lib/*', or name a running ensemble with --zookeeper \
             HOST:PORT"
        ))),
    }
}

/// Writes a server's files. A tick of 200 ms allows the local brokers' short session timeout.
fn configure(dir: &Path, id: u32, client: SocketAddr, members: &str) -> io::Result<()> {
    std::fs::create_dir_all(dir.join("data"))?;
    std::fs::write(dir.join("data/myid"), format!("{id}\n"))?;
    let config = format!(
        "tickTime=200\ninitLimit=50\nsyncLimit=25\nmaxSessionTimeout=60000\ndataDir=./data\n\
         clientPortAddress={}\nclientPort={}\nadmin.enableServer=false\n\
         4lw.commands.whitelist=ruok,srvr,mntr\n{members}",
        client.ip(),
        client.port()
    );
    std::fs::write(dir.join("zoo.cfg"), config)
}
