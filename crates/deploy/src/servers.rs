//! The servers of one run: connecting to those that the user has named, or finding all of a cluster.

use crate::destination::Destination;
use crate::facts::{ClusterView, Facts, IDENTITY_DIRECTORY, NODE_DIRECTORY, PackageFacts, ProcessKind};
use crate::link::{Link, Ssh};
use crate::protocol::{Action, Request};
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome};

/// Each that does not get an answer waits for its timeout.
const MOST_SERVERS_ASKED: usize = 3;
const ELECTION_PATIENCE: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(500);
const PACKAGE_MAGIC: &[u8] = b"!<arch>\n";

/// How the command reaches servers and their cluster.
pub struct Reach {
    pub ssh: Ssh,
    /// An administrator's identity on this machine, in the place of the machine's own.
    pub identity: Option<PathBuf>,
}

pub(crate) struct Server {
    pub destination: Destination,
    pub facts: Facts,
    link: Link,
}

impl Server {
    pub fn connect(reach: &Reach, destination: &Destination) -> Result<Self, String> {
        let link = if destination.is_this_machine() {
            Link::to_this_machine(true, None)
        } else {
            Link::over_ssh(&reach.ssh, destination)
        };
        Self::with(destination.clone(), link?)
    }

    fn with(destination: Destination, mut link: Link) -> Result<Self, String> {
        Ok(Self { destination, facts: link.ask(&Request::Facts)?, link })
    }

    /// This machine, if it can administer a cluster.
    pub fn guide(reach: &Reach) -> Outcome<Option<Self>> {
        let identity = reach.identity.as_deref();
        if identity.is_none() && ![IDENTITY_DIRECTORY, NODE_DIRECTORY].iter().any(|path| Path::new(path).exists()) {
            return Ok(None);
        }
        let guide = Link::to_this_machine(identity.is_none(), identity)
            .and_then(|link| Self::with(Destination::this_machine(), link))
            .map_err(|why| Failure::failed(format!("could not look at the cluster of this machine: {why}")))?;
        match identity {
            _ if guide.facts.can_administer() => Ok(Some(guide)),
            Some(named) => Err(Failure::input(format!("{} is not an administrator's identity", named.display()))),
            None => Ok(None),
        }
    }

    pub fn name(&self) -> &str {
        self.facts.short_name()
    }

    pub fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Outcome<T> {
        self.link.ask(request).map_err(|why| self.failure(&why))
    }

    pub fn act(&mut self, action: Action) -> Outcome<String> {
        self.ask(&Request::Act(action))
    }

    pub fn refresh(&mut self) -> Outcome {
        self.facts = self.ask(&Request::Facts)?;
        Ok(())
    }

    /// The facts may have changed while another run had the server.
    pub fn lock(&mut self) -> Outcome {
        self.ask::<()>(&Request::Lock)?;
        self.refresh()
    }

    pub fn send_package(&mut self, package: &Path) -> Outcome<PackageFacts> {
        let (file, size_bytes) = open_package(package)?;
        let sent = self.link.ask_with(&Request::Package { size_bytes }, file.take(size_bytes));
        sent.map_err(|why| Failure::input(format!("{}: {why}; nothing was changed", self.name())))
    }

    fn failure(&self, why: &str) -> Failure {
        Failure::failed(format!("{}: {why}", self.name()))
    }

    /// Whether the cluster knows its mounts or gateways under this name.
    fn is_host(&self, name: &str) -> bool {
        let gateway = ProcessKind::Gateway { name: Some(name.to_owned()) };
        // A mount keeps the host name with which it began, and so does a node.
        let was_named_so =
            self.facts.member().is_some_and(|member| name.split('.').next() == Some(&member.config.name));
        self.facts.host_name == name
            || was_named_so
            || self.facts.processes.iter().any(|process| process.kind == gateway)
    }
}

/// The file from its start, and its size.
pub(crate) fn open_package(path: &Path) -> Outcome<(File, u64)> {
    let (shown, mut magic) = (path.display(), Vec::new());
    let advice = "name the .deb of a release, which `apt download weft` fetches, or of `cargo xtask package`";
    let unreadable = |error: std::io::Error| Failure::input(format!("could not read {shown}: {error}; {advice}"));
    File::open(path)
        .and_then(|file| file.take(PACKAGE_MAGIC.len() as u64).read_to_end(&mut magic))
        .map_err(unreadable)?;
    if magic != PACKAGE_MAGIC {
        return Err(Failure::input(format!("{shown} is not a Debian package: {advice}")));
    }
    File::open(path).and_then(|file| file.metadata().map(|about| (file, about.len()))).map_err(unreadable)
}

pub(crate) struct Servers {
    pub all: Vec<Server>,
    /// Is only asked about the cluster, and for tokens.
    pub guide: Option<Server>,
    /// Each with the reason.
    pub unreachable: Vec<(String, String)>,
}

impl Servers {
    /// One after the other, because `ssh` may ask the user something.
    pub fn named(reach: &Reach, destinations: &[Destination]) -> Outcome<Self> {
        let mut servers = Self { all: Vec::new(), guide: None, unreachable: Vec::new() };
        for destination in destinations {
            match Server::connect(reach, destination) {
                Ok(server) => {
                    if let Some(same) = servers.all.iter().find(|other| other.facts.machine == server.facts.machine) {
                        let first = &same.destination;
                        return Err(Failure::input(format!("{first} and {destination} are one machine: name it once")));
                    }
                    servers.all.push(server);
                }
                Err(why) => servers.unreachable.push((destination.to_string(), why)),
            }
        }
        let mut members = servers.all.iter().filter_map(|server| Some((server.name(), server.facts.cluster()?)));
        if let Some((one, cluster)) = members.next()
            && let Some((other, _)) = members.find(|(_, other)| *other != cluster)
        {
            return Err(Failure::input(format!(
                "{one} and {other} belong to different clusters, by {NODE_DIRECTORY} or {IDENTITY_DIRECTORY}: name the servers of one"
            )));
        }
        Ok(servers)
    }

    /// The named servers of a running cluster, or without any, all servers of this machine's cluster.
    pub fn of_cluster(reach: &Reach, destinations: &[Destination]) -> Outcome<Self> {
        let mut servers = Self::named(reach, destinations)?;
        if !servers.all.iter().any(|server| server.facts.can_administer()) {
            servers.adopt_guide(reach)?;
        }
        if destinations.is_empty() {
            if servers.guide.is_none() {
                return Err(Failure::input(
                    "this machine is not a node and has no administrator's identity: run this on a node, or name the servers",
                ));
            }
            servers.find_all(reach)?;
        }
        Ok(servers)
    }

    /// Takes this machine for the guide, unless the servers belong to another cluster.
    pub fn adopt_guide(&mut self, reach: &Reach) -> Outcome {
        let is_of_cluster = |guide: &Server| self.cluster().is_none_or(|id| guide.facts.cluster() == Some(id));
        self.guide = Server::guide(reach)?.filter(is_of_cluster);
        Ok(())
    }

    fn find_all(&mut self, reach: &Reach) -> Outcome {
        // The nodes of a cluster without a leader are worth examining.
        let view = self.view_with_leader().or_else(|_| self.view())?;
        for node in &view.nodes {
            let by_name =
                node.name.parse().ok().filter(|name: &Destination| name.is_this_machine() || reach.ssh.knows(name));
            let destination = by_name.map_or_else(|| node.control_address.ip().to_string().parse(), Ok);
            self.add(reach, &node.name, destination, |facts| {
                facts.member().is_some_and(|member| (member.id, &member.cluster) == (node.id, &view.cluster))
            });
        }
        for host in &view.hosts {
            let is_lost = self.unreachable.iter().any(|(name, _)| host.split('.').next() == Some(name));
            if !is_lost && !self.all.iter().any(|server| server.is_host(host)) {
                // A client chooses its own name, so the machine has to prove that it is of this cluster.
                self.add(reach, host, host.parse(), |facts| facts.cluster() == Some(&view.cluster));
            }
        }
        Ok(())
    }

    fn add(&mut self, reach: &Reach, name: &str, to: Result<Destination, String>, is_it: impl Fn(&Facts) -> bool) {
        let name = name.replace(char::is_control, "?");
        match to.and_then(|to| Server::connect(reach, &to)) {
            Ok(server) if self.all.iter().any(|other| other.facts.machine == server.facts.machine) => {}
            Ok(server) if is_it(&server.facts) => self.all.push(server),
            Ok(Server { destination, .. }) => {
                let why =
                    format!("at {destination}, neither {NODE_DIRECTORY} nor {IDENTITY_DIRECTORY} is that of {name}");
                self.unreachable.push((name, why));
            }
            Err(why) => self.unreachable.push((name, why)),
        }
    }

    /// # Errors
    /// With the first server that could not be reached, and `advice`.
    pub fn require_all(&self, advice: &str) -> Outcome {
        let Some((name, why)) = self.unreachable.first() else { return Ok(()) };
        let others: Vec<&str> = self.unreachable[1..].iter().map(|(name, _)| name.as_str()).collect();
        let others = if others.is_empty() { String::new() } else { format!(" Nor {}.", others.join(", ")) };
        Err(Failure::failed(format!("could not reach {name}: {why}.{others} {advice}; nothing was changed")))
    }

    pub fn cluster(&self) -> Option<&str> {
        self.all.iter().chain(&self.guide).find_map(|server| server.facts.cluster())
    }

    /// Those with an administrator's identity come first.
    fn administrators(&mut self) -> Vec<&mut Server> {
        let all = self.all.iter_mut().chain(&mut self.guide);
        let mut able: Vec<&mut Server> = all.filter(|server| server.facts.can_administer()).collect();
        able.sort_by_key(|server| !server.facts.identity.as_ref().is_some_and(|identity| identity.is_administrator));
        able
    }

    pub fn view(&mut self) -> Outcome<ClusterView> {
        let mut last = Err(no_administrator());
        for server in self.administrators().into_iter().take(MOST_SERVERS_ASKED) {
            last = server.ask(&Request::Cluster);
            if last.is_ok() {
                break;
            }
        }
        last
    }

    /// Without a leader, the view may be old and lists no hosts.
    pub fn view_with_leader(&mut self) -> Outcome<ClusterView> {
        if self.administrators().is_empty() {
            return Err(no_administrator());
        }
        let has_leader = |view: &ClusterView| view.nodes.iter().any(|node| node.is_leader);
        let no_leader = || "the cluster has no metadata leader: see `weft cluster health`".to_owned();
        self.wait(ELECTION_PATIENCE, |view| (!has_leader(view)).then(no_leader)).map_err(Failure::failed)
    }

    /// Runs an administrative command of `weft`.
    pub fn administer(&mut self, arguments: &[&str]) -> Outcome<String> {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        self.administrators().first_mut().ok_or_else(no_administrator)?.act(Action::Weft(arguments))
    }

    /// Looks at the cluster until `obstacle` finds none. Fails with the last one.
    pub fn wait(
        &mut self,
        patience: Duration,
        mut obstacle: impl FnMut(&ClusterView) -> Option<String>,
    ) -> Result<ClusterView, String> {
        let began = Instant::now();
        loop {
            let why = match self.view() {
                Ok(view) => match obstacle(&view) {
                    Some(why) => why,
                    None => return Ok(view),
                },
                Err(failure) => failure.to_string(),
            };
            if began.elapsed() >= patience {
                return Err(why);
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    pub fn for_each<T: Send>(&mut self, work: impl Fn(usize, &mut Server) -> Outcome<T> + Sync) -> Outcome<Vec<T>> {
        in_parallel(self.all.iter_mut().enumerate(), |(at, server)| work(at, server)).into_iter().collect()
    }
}

fn no_administrator() -> Failure {
    Failure::input("none of these servers is a node or has an administrator's identity: name a node too")
}

/// With a thread for each item. The results are in the order of the items.
pub(crate) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
