//! What makes and runs a node: `weft cluster init`, `weft node join` and `weft node run`.

use super::cluster::InitArguments;
use super::node::{JoinArguments, RunArguments, Setup};
use super::{Context, secret};
use serde_json::json;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use weft_admin::identity::has_identity;
use weft_admin::node_directory::{Membership, configure, initialise, membership};
use weft_client::Identity;
use weft_command::{Failure, Outcome, While, check_name};
use weft_node::config::NodeConfig;
use weft_node::identity::NodeIdentity;
use weft_node::layout::NodeLayout;
use weft_node::place::Place;
use weft_node::supervisor::EXIT_NEEDS_A_PERSON;
use weft_node::worker::Parent;
use weft_node::{parent, preflight, setup, worker};
use weft_transport::Credentials;

/// `weft cluster init`
///
/// # Errors
/// When there is something already, or it cannot be made.
pub fn init(context: Context<'_>, arguments: &InitArguments) -> Outcome {
    let made_before = NodeIdentity::load(&NodeLayout::new(&arguments.dir)).ok().map(|node| node.cluster);
    if let Some(cluster) =
        made_before.filter(|cluster| Identity::load(&arguments.admin).is_ok_and(|it| it.cluster == *cluster))
    {
        prepare(&arguments.dir, arguments.config.as_deref(), &arguments.setup)?;
        context.note_change(false);
        let shown = json!({ "cluster": cluster.to_string() });
        return context
            .audience
            .show(&shown, |_| format!("{} has a node of cluster {cluster}", arguments.dir.display()));
    }
    refuse_existing_admin(&arguments.admin)?;
    let place = prepare(&arguments.dir, arguments.config.as_deref(), &arguments.setup)?;
    let identity = initialise(&place, &arguments.admin)?;
    let listen = place.config.listen;
    if UdpSocket::bind((listen, 0)).is_err() {
        eprintln!(
            "warning: this machine does not have the address {listen}, so the node cannot start yet. If the address is wrong, run \
             `weft --cluster {} cluster readdress --dir {} {}=ADDRESS`",
            arguments.admin.display(),
            arguments.dir.display(),
            weft_node::readdress::name_of(&place)
        );
    }
    let (dir, admin) = (arguments.dir.display(), arguments.admin.display());
    let start = crate::locate::start_command(&arguments.dir);
    crate::version::advise_package();
    context.note_change(true);
    let cluster = identity.cluster;
    context.audience.show(&json!({ "cluster": cluster.to_string() }), |_| {
        format!(
            "made cluster {cluster}; start its first node with {start}, and administer it with \
             `weft --cluster {admin}`. Keep a copy of {admin} and protect it: it gives full control of the cluster. \
             To create another administrator identity, run `weft cluster admin --dir {dir}` on any node. Schedule \
             `weft cluster backup FILE` to save the metadata every night"
        )
    })
}

fn refuse_existing_admin(admin: &Path) -> Outcome {
    if has_identity(admin) {
        return Err(Failure::input(format!(
            "{} holds the identity of a cluster already: name another directory with --admin",
            admin.display()
        )));
    }
    Ok(())
}

/// `weft node join`
///
/// # Errors
/// When the configuration or the directory is wrong, or the token is refused.
pub fn join(context: Context<'_>, arguments: &JoinArguments) -> Outcome {
    let place = prepare(&arguments.dir, None, &arguments.setup)?;
    let (is_member, dir) = (membership(&arguments.dir)? == Membership::Member, arguments.dir.display());
    let token = secret::token(&arguments.token)?;
    if is_member {
        let credentials = Credentials::load(&weft_node::identity::credentials_file(&place.layout));
        if !credentials.is_ok_and(|credentials| secret::is_of_same_cluster(&token, &credentials)) {
            return Err(Failure::input(format!(
                "the node in {dir} is a member already, and not of this token's cluster: `weft node run --dir {dir}` runs it"
            )));
        }
    } else {
        setup::join(&place, &token).map_err(|error| Failure::input(error.to_string()))?;
        crate::version::advise_package();
    }
    context.note_change(!is_member);
    context.audience.show(&json!({ "dir": dir.to_string() }), |_| {
        format!("joined; `systemctl start weft weft-monitor` runs the node, or `weft node run --dir {dir}`")
    })
}

/// `weft node run`: the parent, or the worker that it starts.
///
/// # Errors
/// When the configuration or the directory is wrong, or the token is refused. Afterwards the process ends with the exit
/// status of the node itself.
pub fn run(arguments: &RunArguments) -> Outcome {
    let place = prepare(&arguments.dir, arguments.config.as_deref(), &arguments.setup)?;
    crate::start_log(&place.config.log).map_err(Failure::input)?;
    if let Some(token) = &arguments.join {
        let token = secret::token(token)?;
        setup::join(&place, &token).map_err(|error| Failure::input(error.to_string()))?;
    }
    let status = match arguments.worker_of {
        Some(parent) => worker::run(&place, Parent::Process(parent)),
        None => {
            // What is wrong with directory, disks or ports is said once, here, before a process is started.
            preflight::check(&place).map_err(|error| Failure::input(error.to_string()))?;
            let program = std::env::current_exe().doing("find the path of this program")?;
            parent::run(&place, || worker_command(&program, arguments))
        }
    };
    match status {
        0 => Ok(()),
        EXIT_NEEDS_A_PERSON if arguments.worker_of.is_some() => std::process::exit(EXIT_NEEDS_A_PERSON.into()),
        status => {
            let why = worker::take_last_words(&place).unwrap_or_else(|| "see its log".to_owned());
            Err(Failure::with_code(format!("the node ended with status {status}: {why}"), status))
        }
    }
}

fn worker_command(program: &Path, arguments: &RunArguments) -> Command {
    let mut command = Command::new(program);
    command.args(["node", "run", "--worker-of"]).arg(std::process::id().to_string());
    command.arg("--dir").arg(&arguments.dir);
    if let Some(config) = &arguments.config {
        command.arg("--config").arg(config);
    }
    // A worker that wrote to a frozen file system itself could not be reaped, and so not be replaced.
    command.stderr(weft_command::log::relay());
    command
}

/// Reads the configuration; writes it first when it is given by flags and there is none yet.
fn prepare(directory: &Path, config: Option<&Path>, setup: &Setup) -> Outcome<Place> {
    if let Some(wanted) = configuration_of(setup)? {
        let file = config.map_or_else(|| NodeLayout::new(directory).config_file(), Path::to_path_buf);
        // One that a power cut left empty holds nothing that could be lost.
        let is_lost = fs::read(&file).is_ok_and(|contents| weft_local::files::is_blank(&contents));
        if file.exists() && !is_lost && !says_the_same(setup, &file) {
            return Err(Failure::input(format!(
                "{} exists already: change it there, and leave --listen, --name, --disk, --witness and --domain out",
                file.display()
            )));
        }
        if !file.exists() || is_lost {
            configure(directory, &wanted)?;
        }
    }
    Place::open(directory, config).map_err(|error| Failure::input(error.to_string()))
}

/// Whoever repeats a command that did not work has said it all before.
fn says_the_same(setup: &Setup, file: &Path) -> bool {
    let (Ok(there), Ok(Some(wanted))) = (NodeConfig::load(file), configuration_of(setup)) else { return false };
    let Setup { listen, name, disk, witness, domain } = setup;
    (listen.is_none() || there.listen == wanted.listen)
        && (name.is_none() || there.name == wanted.name)
        && (disk.is_empty() || there.disks == wanted.disks)
        && (!witness || there.witness)
        && (domain.is_none() || there.failure_domain == wanted.failure_domain)
}

fn configuration_of(setup: &Setup) -> Outcome<Option<NodeConfig>> {
    let Setup { listen, name, disk, witness, domain } = setup;
    if listen.is_none() && name.is_none() && disk.is_empty() && !witness && domain.is_none() {
        return Ok(None);
    }
    let mut config = NodeConfig::default();
    if let Some(listen) = listen {
        config.listen = *listen;
    }
    if let Some(name) = name {
        check_name("node", name)?;
        config.name.clone_from(name);
    }
    if !disk.is_empty() {
        config.disks.clone_from(disk);
    }
    if *witness {
        (config.witness, config.disks) = (true, Vec::new());
    }
    if let Some(domain) = domain {
        config.failure_domain = domain.split('/').map(str::to_owned).collect();
    }
    let config = config.fitted_to(std::thread::available_parallelism().map_or(1, usize::from));
    // Before the file is written: it would stand in the way of the corrected command.
    config.check().map_err(Failure::input)?;
    Ok(Some(config))
}
