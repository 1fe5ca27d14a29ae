//! Constructs the subjects of the control thread, and gives each the handles that it needs. Only `thread` uses this file.

use super::access::refusal_log::RefusalLog;
use super::cluster::maps::Maps;
use super::cluster::peers::Peers;
use super::data_link::DataLink;
use super::disks::changes::Disks;
use super::exit::ExitSignal;
use super::identities::ca_rotation::CaRotation;
use super::identities::joining::Joining;
use super::identities::key_usage::KeyUsage;
use super::identities::renewal::Renewal;
use super::leader::extents::Extents;
use super::leader::leadership::Leadership;
use super::leader::route::Route;
use super::lifecycle::admission::Admission;
use super::lifecycle::registration::Registration;
use super::local_node::LocalNode;
use super::recovery::check::Checks;
use super::recovery::metadata_copies::MetadataCopies;
use super::relay::map_feed::MapFeed;
use super::relay::reports::Reports;
use super::requests::admin::Admin;
use super::requests::dispatch::Dispatcher;
use super::requests::node_report::NodeReporter;
use super::requests::server::Port;
use super::sessions::file_activity::FileActivity;
use super::sessions::names::Names;
use super::sessions::watch::Watches;
use crate::disk_changes::DiskChanges;
use std::rc::Rc;
use weft_raft::MetaGroup;
use weft_transport::Endpoint;
use weft_transport::join::JoinServer;

/// The subjects that exist before all others.
pub(crate) struct Base {
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) peers: Rc<Peers>,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) exit: Rc<ExitSignal>,
}

/// The subjects that run tasks or serve a port.
pub(crate) struct Node {
    pub(crate) base: Base,
    pub(crate) leader: Rc<Leadership>,
    pub(crate) route: Rc<Route>,
    pub(crate) key_usage: Rc<KeyUsage>,
    pub(crate) ca_rotation: Rc<CaRotation>,
    pub(crate) copies: Rc<MetadataCopies>,
    pub(crate) checks: Rc<Checks>,
    pub(crate) disks: Rc<Disks>,
    pub(crate) map_feed: Rc<MapFeed>,
    pub(crate) reports: Rc<Reports>,
    pub(crate) admission: Rc<Admission>,
    pub(crate) registration: Rc<Registration>,
    pub(crate) port: Rc<Port>,
}

impl Node {
    pub(crate) fn new(base: Base, extents: Extents, changes: DiskChanges, publish_as_process: Option<u32>) -> Self {
        let Base { local, group, peers, maps, data, exit } = &base;
        let leader =
            Rc::new(Leadership::new(extents, group.clone(), peers.clone(), maps.clone(), data.clone(), exit.clone()));
        let route = Rc::new(Route::new(local.clone(), group.clone(), peers.clone(), leader.clone()));

        let watches = Rc::new(Watches::new(local.clone(), group.clone(), leader.clone()));
        let names = Names::new(group.clone(), leader.clone(), watches.clone());
        let file_activity = Rc::new(FileActivity::default());

        let key_usage = Rc::new(KeyUsage::new(local.clone(), leader.clone()));
        let ca_rotation =
            Rc::new(CaRotation::new(local.clone(), group.clone(), maps.clone(), leader.clone(), key_usage.clone()));
        let joining =
            Joining { local: local.clone(), group: group.clone(), peers: peers.clone(), leader: leader.clone() };

        let copies = Rc::new(MetadataCopies::new(
            local.clone(),
            group.clone(),
            maps.clone(),
            data.clone(),
            route.clone(),
            exit.clone(),
        ));
        let checks = Rc::new(Checks::new(group.clone(), peers.clone(), maps.clone(), data.clone(), leader.clone()));

        let place = changes.place().clone();
        let disks = Rc::new(Disks {
            changes,
            local: local.clone(),
            group: group.clone(),
            maps: maps.clone(),
            data: data.clone(),
            route: route.clone(),
            adding: tokio::sync::Mutex::default(),
            formatting: std::cell::RefCell::default(),
        });

        let map_feed = Rc::new(MapFeed {
            local: local.clone(),
            group: group.clone(),
            maps: maps.clone(),
            data: data.clone(),
            leader: leader.clone(),
            exit: exit.clone(),
        });
        let reports =
            Rc::new(Reports { local: local.clone(), group: group.clone(), route: route.clone(), exit: exit.clone() });

        let admission = Rc::new(Admission {
            local: local.clone(),
            group: group.clone(),
            peers: peers.clone(),
            maps: maps.clone(),
            leader: leader.clone(),
            exit: exit.clone(),
        });
        let registration = Rc::new(Registration {
            publish_as_process,
            local: local.clone(),
            maps: maps.clone(),
            data: data.clone(),
            route: route.clone(),
            admission: admission.clone(),
            map_feed: map_feed.clone(),
            exit: exit.clone(),
        });

        let reporter = NodeReporter {
            place,
            group: group.clone(),
            peers: peers.clone(),
            data: data.clone(),
            checks: checks.clone(),
            copies: copies.clone(),
            saved_copies: super::requests::saved_copies::SavedCopies::default(),
        };
        let admin = Admin {
            local: local.clone(),
            group: group.clone(),
            maps: maps.clone(),
            data: data.clone(),
            leader: leader.clone(),
            file_activity: file_activity.clone(),
            ca_rotation: ca_rotation.clone(),
            copies: copies.clone(),
            checks: checks.clone(),
            disks: disks.clone(),
            reporter,
            describer: Rc::default(),
            digests: Rc::default(),
            reports: super::requests::upkeep::Reports::default(),
            programs: super::sessions::programs::Programs::default(),
        };
        let dispatcher = Rc::new(Dispatcher {
            group: group.clone(),
            maps: maps.clone(),
            leader: leader.clone(),
            watches,
            names,
            file_activity,
            lives: crate::control::sessions::lives::Lives::new(leader.clone()),
            ca_rotation: ca_rotation.clone(),
            joining,
            admission: admission.clone(),
            admin,
        });
        route.set_local_handler(&dispatcher);
        let port = Rc::new(Port {
            refusals: RefusalLog::default(),
            local: local.clone(),
            group: group.clone(),
            peers: peers.clone(),
            maps: maps.clone(),
            key_usage: key_usage.clone(),
            ca_rotation: ca_rotation.clone(),
            dispatcher,
        });
        Self {
            base,
            leader,
            route,
            key_usage,
            ca_rotation,
            copies,
            checks,
            disks,
            map_feed,
            reports,
            admission,
            registration,
            port,
        }
    }

    /// Not a field: the join port stays open for as long as this exists.
    pub(crate) fn renewal(&self, endpoint: Endpoint, join_server: Rc<JoinServer>) -> Renewal {
        let Base { local, group, peers, maps, data, .. } = &self.base;
        let route = self.route.clone();
        Renewal {
            endpoint,
            join_server,
            local: local.clone(),
            group: group.clone(),
            peers: peers.clone(),
            maps: maps.clone(),
            data: data.clone(),
            route,
        }
    }
}
