//! Real ZooKeeper ensembles for tests: Java processes from the distribution's jars, on free ports
//! and in a temporary directory. They end with the [`Ensemble`] or the test process, however that
//! ends, and leave nothing behind.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use crate::eventually::eventually;
use crate::network::{Network, Station};
use crate::ports::Port;
use crate::preload::{detour, under};
use crate::process::{Process, tail};

const JARS: [&str; 2] = ["/usr/share/java/zookeeper.jar", "/usr/share/java/slf4j-simple.jar"];

/// The distribution's jars, unless `BELLWETHER_ZOOKEEPER_CLASSPATH` selects another version.
fn class_path() -> String {
    let given = std::env::var("BELLWETHER_ZOOKEEPER_CLASSPATH");
    given.unwrap_or_else(|_| [JARS.as_slice(), &NETTY].concat().join(":"))
}

/// The jars that ZooKeeper needs for TLS.
const NETTY: [&str; 8] = [
    "/usr/share/java/netty-buffer.jar",
    "/usr/share/java/netty-codec.jar",
    "/usr/share/java/netty-common.jar",
    "/usr/share/java/netty-handler.jar",
    "/usr/share/java/netty-resolver.jar",
    "/usr/share/java/netty-transport.jar",
    "/usr/share/java/netty-transport-native-epoll.jar",
    "/usr/share/java/netty-transport-native-unix-common.jar",
];

/// The file in a server's directory that lists its SASL users, if it has any.
const JAAS_FILE: &str = "jaas.conf";

/// The startup timeout of a server on a machine that is busy with tests.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// The timeout after which a status query is retried.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The role that a server reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Leader,
    Follower,
    Standalone,
}

/// A running ensemble of one or more servers, numbered from zero.
#[derive(Debug)]
pub struct Ensemble {
    // Field order is drop order: the servers, then their directory.
    servers: Vec<Server>,
    tls: Option<(PathBuf, PathBuf)>,
    _janitor: Janitor,
    _folder: TempDir,
}

/// A running server's process, data and ports, for fault commands.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    pub process_id: u32,
    pub data: PathBuf,
    pub client_port: u16,
    /// The quorum port and the election port.
    pub peer_ports: [u16; 2],
}

#[derive(Debug)]
struct Server {
    folder: PathBuf,
    client: Port,
    secure: Port,
    quorum: [Port; 2],
    /// The control file of its detour shim, if it reaches the other servers through proxies.
    detours: Option<PathBuf>,
    process: Mutex<Option<Process>>,
}

impl Ensemble {
    /// Starts `servers` servers and waits until all of them serve.
    ///
    /// # Errors
    /// When ZooKeeper is not installed, naming what to install; when a server does not come up,
    /// with the end of its log.
    pub async fn start(servers: usize) -> Result<Ensemble> {
        Ensemble::start_with(servers, None).await
    }

    /// This process's ensemble of one or three servers, which saves each test the start of a JVM.
    /// A test must keep to its own chroot and must not disrupt the servers.
    pub async fn shared(servers: usize) -> Result<&'static Ensemble> {
        static STANDALONE: OnceCell<Ensemble> = OnceCell::const_new();
        static REPLICATED: OnceCell<Ensemble> = OnceCell::const_new();
        let shared = match servers {
            1 => &STANDALONE,
            3 => &REPLICATED,
            _ => bail!("a shared ensemble has 1 or 3 servers, not {servers}"),
        };
        shared.get_or_try_init(|| Ensemble::start(servers)).await
    }

    /// Like [`Ensemble::start`], optionally with mutual TLS. `tls` holds the file with the servers'
    /// certificate and key, and the CA file.
    pub async fn start_with(servers: usize, tls: Option<(PathBuf, PathBuf)>) -> Result<Ensemble> {
        let ensemble = Ensemble::prepare(servers, tls)?;
        ensemble.start_all().await?;
        Ok(ensemble)
    }

    /// Starts three servers that reach each other through the links of `network`, in `dir`.
    pub async fn start_linked(network: &mut Network, dir: &Path) -> Result<Ensemble> {
        let mut ensemble = Ensemble::prepare(3, None)?;
        let mut peer_ports = Vec::new();
        for (index, server) in ensemble.servers.iter_mut().enumerate() {
            server.detours = Some(Network::detours(dir, Station::Server(index)));
            peer_ports.push(server.quorum.each_ref().map(Port::number));
        }
        network.link_servers(&peer_ports)?;
        ensemble.start_all().await?;
        Ok(ensemble)
    }

    fn prepare(servers: usize, tls: Option<(PathBuf, PathBuf)>) -> Result<Ensemble> {
        ensure_installed()?;
        let dir = tempfile::Builder::new().prefix("bellwether-zookeeper-").tempdir()?;
        let janitor = Janitor::start(dir.path())?;
        let servers = (0..servers)
            .map(|number| Server::new(dir.path(), number))
            .collect::<Result<Vec<_>>>()?;
        let ensemble = Ensemble { servers, tls, _janitor: janitor, _folder: dir };
        for number in 0..ensemble.servers.len() {
            ensemble.configure(number)?;
        }
        Ok(ensemble)
    }

    /// How many servers it has, running or not.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.servers.len()
    }

    /// `h:p,h:p,h:p`; a chroot may be appended.
    #[must_use]
    pub fn connect_string(&self) -> String {
        (0..self.servers.len()).map(|server| self.address(server)).collect::<Vec<_>>().join(",")
    }

    /// `h:p` of one server.
    #[must_use]
    pub fn address(&self, server: usize) -> String {
        let server = &self.servers[server];
        if self.tls.is_some() { server.secure.address() } else { server.client.address() }
    }

    /// SIGKILL to one server, and waits until it is gone. Its data stays. Does nothing when it is
    /// not running.
    pub fn kill(&self, server: usize) -> Result<()> {
        match self.servers[server].process().take() {
            Some(mut process) => process.kill(),
            None => Ok(()),
        }
    }

    /// SIGSTOP to one server.
    pub fn pause(&self, server: usize) -> Result<()> {
        self.servers[server].running(Process::pause)
    }

    /// SIGCONT to one server.
    pub fn resume(&self, server: usize) -> Result<()> {
        self.servers[server].running(Process::resume)
    }

    /// Starts one server that was killed, and waits until it serves, for which a majority must be
    /// running.
    pub async fn restart(&self, server: usize) -> Result<()> {
        self.launch(server)?;
        self.serves(server).await.map(drop)
    }

    /// Starts one server that was killed and does not wait for it.
    pub fn launch(&self, server: usize) -> Result<()> {
        let server = &self.servers[server];
        let mut process = server.process();
        if process.is_none() {
            *process = Some(server.launch()?);
        }
        Ok(())
    }

    /// Forgets servers that something else has ended, so that they can be started again.
    pub fn forget_ended(&self) -> Result<()> {
        for server in &self.servers {
            let mut process = server.process();
            if let Some(running) = &mut *process
                && running.ended()?.is_some()
            {
                *process = None;
            }
        }
        Ok(())
    }

    /// The process, data and ports of each server. All must be running.
    pub fn whereabouts(&self) -> Result<Vec<ServerInfo>> {
        let of = |server: &Server| {
            Ok(ServerInfo {
                process_id: server.running(|process| Ok(process.id()))?,
                data: server.folder.join("data"),
                client_port: server.client.number(),
                peer_ports: [server.quorum[0].number(), server.quorum[1].number()],
            })
        };
        self.servers.iter().map(of).collect()
    }

    /// SIGKILL to all servers.
    pub fn kill_all(&self) -> Result<()> {
        (0..self.servers.len()).try_for_each(|server| self.kill(server))
    }

    /// Starts every server that is not running, and waits until all of them serve.
    pub async fn start_all(&self) -> Result<()> {
        for server in 0..self.servers.len() {
            self.launch(server)?;
        }
        self.ready().await
    }

    /// Waits until every running server serves.
    pub async fn ready(&self) -> Result<()> {
        for server in 0..self.servers.len() {
            if self.servers[server].process().is_some() {
                self.serves(server).await?;
            }
        }
        Ok(())
    }

    /// Deletes a killed server's data, as a disk replacement would.
    pub fn wipe(&self, server: usize) -> Result<()> {
        ensure!(self.servers[server].process().is_none(), "server {server} is running");
        std::fs::remove_dir_all(self.servers[server].folder.join("data"))?;
        self.configure(server)
    }

    /// Copies the data of all servers for [`Ensemble::restore`]. All must have been killed.
    pub fn save(&self, name: &str) -> Result<()> {
        for server in &self.servers {
            ensure!(server.process().is_none(), "a server is running");
            if server.folder.join(name).exists() {
                std::fs::remove_dir_all(server.folder.join(name))?;
            }
            copy_folder(&server.folder.join("data"), &server.folder.join(name))?;
        }
        Ok(())
    }

    /// Puts back what was saved, as an operator with a backup would. All servers must have been
    /// killed.
    pub fn restore(&self, name: &str) -> Result<()> {
        for server in &self.servers {
            ensure!(server.process().is_none(), "a server is running");
            std::fs::remove_dir_all(server.folder.join("data"))?;
            copy_folder(&server.folder.join(name), &server.folder.join("data"))?;
        }
        Ok(())
    }

    /// Restarts all servers so that they accept one SASL DIGEST-MD5 login.
    pub async fn restart_with_sasl(&self, user: &str, password: &str) -> Result<()> {
        self.kill_all()?;
        let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
        let jaas = format!("Server {{ {module} required user_{user}=\"{password}\"; }};\n");
        for server in &self.servers {
            std::fs::write(server.folder.join(JAAS_FILE), &jaas)?;
        }
        self.start_all().await
    }

    /// Restarts all servers without their SASL users. They then answer every login with success,
    /// and attach no identity.
    pub async fn restart_without_sasl(&self) -> Result<()> {
        self.kill_all()?;
        for server in &self.servers {
            std::fs::remove_file(server.folder.join(JAAS_FILE))?;
        }
        self.start_all().await
    }

    /// Restarts all servers with another line in their `zoo.cfg`.
    pub async fn restart_with_setting(&self, line: &str) -> Result<()> {
        self.kill_all()?;
        for server in &self.servers {
            let file = server.folder.join("zoo.cfg");
            std::fs::write(&file, format!("{}{line}\n", std::fs::read_to_string(&file)?))?;
        }
        self.start_all().await
    }

    /// Copies the servers' logs to `dir`, because the originals are removed with the ensemble.
    pub fn keep_logs(&self, dir: &Path) -> Result<()> {
        for (number, server) in self.servers.iter().enumerate() {
            std::fs::copy(server.log(), dir.join(format!("zookeeper-{number}.log")))?;
        }
        Ok(())
    }

    /// The end of each server's log.
    #[must_use]
    pub fn tails(&self) -> String {
        Vec::from_iter(self.servers.iter().map(|server| tail(&server.log()))).join("\n\n")
    }

    /// The server that is currently the leader or standalone.
    pub async fn leader(&self) -> Result<usize> {
        for (index, server) in self.servers.iter().enumerate() {
            if let Ok(Mode::Leader | Mode::Standalone) = server.mode().await {
                return Ok(index);
            }
        }
        bail!("no server of the ensemble leads")
    }

    /// The number of znodes on the first server.
    pub async fn znodes(&self) -> Result<u64> {
        let answer = ask(self.servers[0].client.number(), "srvr").await?;
        let count = answer.lines().find_map(|line| line.strip_prefix("Node count: "));
        Ok(count.with_context(|| format!("no node count in {answer:?}"))?.parse()?)
    }

    /// One server's answer to `mntr`: a line with a name and a value for each counter.
    pub async fn counters(&self, server: usize) -> Result<String> {
        ask(self.servers[server].client.number(), "mntr").await
    }

    /// Waits until one server serves.
    pub async fn serves(&self, server: usize) -> Result<Mode> {
        let server = &self.servers[server];
        let ready = eventually("a ZooKeeper server to serve", READY_WITHIN, async || {
            server.running(|process| match process.ended()? {
                Some(status) => bail!("the server has ended: {status}"),
                None => Ok(()),
            })?;
            server.mode().await
        });
        ready.await.with_context(|| format!("{}\n{}", server.client.address(), tail(&server.log())))
    }

    fn configure(&self, number: usize) -> Result<()> {
        let server = &self.servers[number];
        let data = server.folder.join("data");
        std::fs::create_dir_all(&data)?;
        std::fs::write(data.join("myid"), format!("{}\n", number + 1))?;
        let mut config = format!(
            "tickTime=200\ninitLimit=50\nsyncLimit=25\nminSessionTimeout=400\nmaxSessionTimeout=60000\n\
             dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n\
             4lw.commands.whitelist=*\nmaxClientCnxns=0\nextendedTypesEnabled=true\n",
            data.display(),
            server.client.number()
        );
        if let Some((certificate, ca)) = &self.tls {
            config += &format!(
                "secureClientPort={}\nsecureClientPortAddress=127.0.0.1\n\
                 serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
                 ssl.keyStore.location={}\nssl.keyStore.type=PEM\n\
                 ssl.trustStore.location={}\nssl.trustStore.type=PEM\nssl.clientAuth=need\n\
                 ssl.hostnameVerification=false\n",
                server.secure.number(),
                certificate.display(),
                ca.with_extension("pem").display(),
            );
            // The server recognises a PEM file by its extension.
            std::fs::copy(ca, ca.with_extension("pem"))?;
        }
        if self.servers.len() > 1 {
            for (number, Server { quorum: [peers, election], .. }) in
                self.servers.iter().enumerate()
            {
                let (number, peers, election) = (number + 1, peers.number(), election.number());
                config += &format!("server.{number}=127.0.0.1:{peers}:{election}\n");
            }
        }
        Ok(std::fs::write(server.folder.join("zoo.cfg"), config)?)
    }
}

impl Server {
    fn new(dir: &Path, number: usize) -> Result<Server> {
        let dir = dir.join(format!("server-{number}"));
        let quorum = [Port::take()?, Port::take()?];
        let (client, secure) = (Port::take()?, Port::take()?);
        Ok(Server { folder: dir, client, secure, quorum, detours: None, process: Mutex::new(None) })
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    fn launch(&self) -> Result<Process> {
        let mut java = Command::new("java");
        if self.folder.join(JAAS_FILE).exists() {
            let provider = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
            java.arg(format!("-Djava.security.auth.login.config={JAAS_FILE}"))
                .arg(format!("-Dzookeeper.authProvider.sasl={provider}"));
        }
        if let Some(detours) = &self.detours {
            // The shim redirects only IPv4 sockets.
            java.arg("-Djava.net.preferIPv4Stack=true").envs(under(vec![detour(detours)?]));
        }
        java.args(["-Xms192m", "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
            .arg(class_path())
            // Killing a process loses no written data, and without syncs the tests run two to three
            // times as fast.
            .args(["-Dzookeeper.forceSync=no", "-Dzookeeper.preAllocSize=1024"])
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=info")
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(self.folder.join("zoo.cfg"))
            .current_dir(&self.folder);
        Process::start("a ZooKeeper server", &java, &self.log())
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.lock()
    }

    fn running<T>(&self, act: impl FnOnce(&mut Process) -> Result<T>) -> Result<T> {
        act(self.process().as_mut().context("the ZooKeeper server is not running")?)
    }

    /// The role that the server reports. Fails while it is not serving.
    async fn mode(&self) -> Result<Mode> {
        let asked = tokio::time::timeout(ANSWER_WITHIN, ask(self.client.number(), "srvr")).await;
        let answer = asked.context("no answer")??;
        let mode = answer.lines().find_map(|line| line.strip_prefix("Mode: "));
        match mode {
            Some("leader") => Ok(Mode::Leader),
            Some("follower") => Ok(Mode::Follower),
            Some("standalone") => Ok(Mode::Standalone),
            _ => {
                bail!("the server is not serving: {:?}", answer.lines().next().unwrap_or_default())
            }
        }
    }
}

/// Sends a four-letter command.
async fn ask(port: u16, command: &str) -> Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(command.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

fn ensure_installed() -> Result<()> {
    let jars = JARS.into_iter().chain(NETTY);
    let missing: Vec<&str> = jars.filter(|jar| !Path::new(jar).exists()).collect();
    ensure!(
        missing.is_empty() && on_path("java") && on_path("setpriv"),
        "ZooKeeper is not installed{}: run \
         `apt-get install -y --no-install-recommends zookeeper libnetty-java util-linux`",
        if missing.is_empty() {
            String::new()
        } else {
            format!(" ({} is missing)", missing.join(", "))
        }
    );
    Ok(())
}

fn on_path(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(program).exists()))
}

/// Removes the directory even if this process is killed or never drops the ensemble. It is a shell
/// that waits for its stdin, which only this process holds, to close.
#[derive(Debug)]
struct Janitor {
    shell: Child,
}

impl Janitor {
    fn start(dir: &Path) -> Result<Janitor> {
        // The servers die with this process but may still be writing, so the removal is repeated.
        let script = r#"cat; for attempt in 1 2 3 4 5; do sleep 0.2; rm -rf "$0"; done"#;
        let shell = Command::new("sh")
            .args(["-c", script])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("starting sh")?;
        Ok(Janitor { shell })
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // The directory's owner removes it. Both calls fail only if the shell is already gone.
        self.shell.kill().ok();
        self.shell.wait().ok();
    }
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn standalone_ensemble_restarts_and_leaves_no_files() {
        let ensemble = Ensemble::start(1).await.unwrap();
        assert_eq!(ensemble.serves(0).await.unwrap(), Mode::Standalone);
        ensemble.kill_all().unwrap();
        assert!(ensemble.leader().await.is_err());
        ensemble.wipe(0).unwrap();
        ensemble.start_all().await.unwrap();
        assert_eq!(ensemble.leader().await.unwrap(), 0);
        let dir = ensemble._folder.path().to_owned();
        drop(ensemble);
        assert!(!dir.exists());
    }
}
