//! Two mounts under a real kernel. The second mount acts exactly when the first one sends its CREATE, so the first always loses.

use super::mutants::{Mutant, plant};
use crate::{Connector, MountOptions, Mounted, mount_with};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use weft_client::fake::FakeCluster;
use weft_client::shell::network::{DataAnswer, DataCall, LocalFuture, Network, NoAnswer};
use weft_client::{Client, ConnectOptions};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_types::ChunkSize;

const OWNER: u32 = 1000;
const USER: u32 = 1001;
/// A supplementary group of `USER`.
const TEAM: u32 = 2000;
const SECRET: &str = "secret";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    BeforeCreate,
    /// The mount has found out which file has the name.
    AfterLookup,
}

type Step = (Moment, Box<dyn FnOnce() + Send>);

/// What the other host does, in order.
#[derive(Clone, Default)]
struct Script(Arc<Mutex<VecDeque<Step>>>);

impl Script {
    fn reach(&self, moment: Moment) {
        let mut steps = self.0.lock().unwrap();
        if steps.front().is_some_and(|(at, _)| *at == moment) {
            steps.pop_front().unwrap().1();
        }
    }
}

struct Scripted(Rc<dyn Network>, Script);

impl Network for Scripted {
    fn data(&self, call: DataCall, on_answer: Box<dyn FnOnce(DataAnswer)>) {
        self.0.data(call, on_answer);
    }

    fn control(
        &self,
        address: SocketAddr,
        request: ControlRequest,
        deadline: Duration,
    ) -> LocalFuture<Result<ControlReply, NoAnswer>> {
        let request = request.without_lease().0;
        if matches!(request, ControlRequest::Mutate { mutation: Mutation::Create { .. }, .. }) {
            self.1.reach(Moment::BeforeCreate);
        }
        let is_lookup = matches!(request, ControlRequest::Query { query: Query::Lookup { .. }, .. });
        let (reply, script) = (self.0.control(address, request, deadline), self.1.clone());
        Box::pin(async move {
            let reply = reply.await?;
            if is_lookup
                && matches!(&reply, ControlReply::Namespace(found) if matches!(**found, Ok(NamespaceReply::Record(_))))
            {
                script.reach(Moment::AfterLookup);
            }
            Ok(reply)
        })
    }

    fn keep_only(&self, addresses: &[SocketAddr]) {
        self.0.keep_only(addresses);
    }
}

fn can_mount() -> bool {
    let can = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
    if !can {
        weft_types::test_notes::skipped("mounting needs root and /dev/fuse");
    }
    can
}

struct Host {
    mounted: Option<Mounted>,
    directory: TempDir,
}

impl Host {
    fn mount(cluster: &FakeCluster, script: Script, bug: Option<Mutant>) -> Self {
        let (cluster, directory) = (cluster.clone(), tempfile::tempdir().unwrap());
        let connector: Connector = Box::new(move |options, volume, mount_point| {
            plant(bug);
            Box::pin(async move {
                let network = Rc::new(Scripted(cluster.network(), script));
                Client::connect_over(network, cluster.control_addresses(), &options, &volume, &mount_point).await
            })
        });
        let options = MountOptions::new(ConnectOptions::new("/unused"), "vms", directory.path());
        Self { mounted: Some(mount_with(options, connector).unwrap()), directory }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // A panic here would abort a test that has failed already.
        let _ = self.mounted.take().map(Mounted::unmount);
    }
}

struct Race {
    loser: Host,
    winner: Host,
    script: Script,
}

impl Race {
    fn new(bug: Option<Mutant>) -> Self {
        let (cluster, script) = (FakeCluster::new("vms", ChunkSize::DEFAULT, 16), Script::default());
        let (loser, winner) =
            (Host::mount(&cluster, script.clone(), bug), Host::mount(&cluster, Script::default(), None));
        fs::set_permissions(winner.directory.path(), Permissions::from_mode(0o777)).unwrap();
        Self { loser, winner, script }
    }

    fn at_winner(&self, name: &str) -> PathBuf {
        self.winner.directory.path().join(name)
    }

    fn at(&self, moment: Moment, name: &str, act: impl FnOnce(&Path) + Send + 'static) {
        let path = self.at_winner(name);
        self.script.0.lock().unwrap().push_back((moment, Box::new(move || act(&path))));
    }

    /// `open(O_CREAT | O_RDWR)` by `USER`: what the file holds, or the errno.
    fn open(&self, name: &str, truncate: bool) -> Result<String, i32> {
        let path = self.loser.directory.path().join(name);
        let as_user = || {
            let (uid, gid) = (Uid::from_raw(USER), Gid::from_raw(USER));
            set_thread_groups(&[Gid::from_raw(TEAM)]).unwrap();
            set_thread_res_gid(gid, gid, gid).unwrap();
            set_thread_res_uid(uid, uid, uid).unwrap();
            let opened = OpenOptions::new().read(true).write(true).create(true).truncate(truncate).open(&path);
            opened.map(contents).map_err(|error| error.raw_os_error().unwrap())
        };
        std::thread::scope(|scope| scope.spawn(as_user).join().unwrap())
    }

    /// The same, while the other host makes the name first.
    fn lose(&self, name: &str, truncate: bool, make: impl FnOnce(&Path) + Send + 'static) -> Result<String, i32> {
        self.at(Moment::BeforeCreate, name, make);
        let opened = self.open(name, truncate);
        assert!(self.script.0.lock().unwrap().is_empty(), "the kernel sent no CREATE");
        opened
    }
}

fn contents(mut file: File) -> String {
    let mut text = String::new();
    file.read_to_string(&mut text).unwrap();
    text
}

fn file(group: u32, mode: u32) -> impl FnOnce(&Path) + Send + 'static {
    move |path| {
        fs::write(path, SECRET).unwrap();
        chown(path, Some(OWNER), Some(group)).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
}

fn file_with_acl(mode: u32, entry: String) -> impl FnOnce(&Path) + Send + 'static {
    move |path| {
        file(OWNER, mode)(path);
        assert!(Command::new("setfacl").args(["-m", &entry]).arg(path).status().unwrap().success());
    }
}

#[test]
fn the_loser_of_a_create_race_gets_the_checks_of_an_ordinary_open() {
    if !can_mount() {
        return;
    }
    let race = Race::new(None);
    let (allowed, denied) = (Ok(SECRET.to_owned()), Err(libc::EACCES));
    assert_eq!(race.lose("private", false, file(OWNER, 0o600)), denied);
    assert_eq!(race.lose("public", false, file(OWNER, 0o666)), allowed);
    assert_eq!(race.lose("of-the-team", false, file(TEAM, 0o660)), allowed);
    assert_eq!(race.lose("of-another-group", false, file(OWNER, 0o660)), denied);
    assert_eq!(race.lose("acl-allows", false, file_with_acl(0o600, format!("u:{USER}:rw"))), allowed);
    assert_eq!(race.lose("acl-denies", false, file_with_acl(0o666, format!("u:{USER}:-"))), denied);

    assert_eq!(race.lose("kept", true, file(OWNER, 0o644)), denied);
    assert_eq!(fs::read_to_string(race.at_winner("kept")).unwrap(), SECRET);
    assert_eq!(race.lose("truncated", true, file(OWNER, 0o666)), Ok(String::new()));

    assert_eq!(race.lose("directory", false, |path| fs::create_dir(path).unwrap()), Err(libc::EISDIR));
    assert_eq!(race.lose("link-to-public", false, |path| symlink("public", path).unwrap()), allowed);
    assert_eq!(race.lose("link-to-private", false, |path| symlink("private", path).unwrap()), denied);

    // In a sticky directory the answer depends on this machine's `fs.protected_regular`.
    fs::set_permissions(race.at_winner(""), Permissions::from_mode(0o1777)).unwrap();
    let is_protected = fs::read_to_string("/proc/sys/fs/protected_regular").unwrap().trim() != "0";
    assert_eq!(race.lose("sticky", false, file(OWNER, 0o666)), if is_protected { denied } else { allowed });

    let race = Race::new(Some(Mutant::CreateOpensExisting));
    assert_eq!(
        race.lose("private", false, file(OWNER, 0o600)),
        Ok(SECRET.to_owned()),
        "the planted bug goes unnoticed"
    );
}

#[test]
fn a_name_that_comes_and_goes_during_an_open_gives_no_estale() {
    if !can_mount() {
        return;
    }
    let open = |bug| {
        let race = Race::new(bug);
        race.at(Moment::BeforeCreate, "lock", file(OWNER, 0o666));
        // The cluster in memory gives an unlinked file no grace; an open descriptor keeps it the same way.
        let (keep, _kept) = std::sync::mpsc::channel();
        race.at(Moment::AfterLookup, "lock", move |path| {
            keep.send(File::open(path).unwrap()).unwrap();
            fs::remove_file(path).unwrap();
        });
        race.at(Moment::BeforeCreate, "lock", file(OWNER, 0o666));
        (race.open("lock", false), race.loser.directory.path().join("lock").exists())
    };
    assert_eq!(open(None), (Ok(SECRET.to_owned()), false), "only that one open sees the unlinked file");
    assert_eq!(open(Some(Mutant::ForgetLostCreate)).0, Err(libc::ESTALE), "the planted bug goes unnoticed");
}
