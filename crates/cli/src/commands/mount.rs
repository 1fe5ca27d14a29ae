//! `weft mount` and `weft unmount`: a mount is a process of its own.

mod scope;

use super::Context;
use crate::locate;
use clap::{Args, ValueEnum};
use rustix::mount::{MountFlags, UnmountFlags};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_client::options::{MOST_COPY_THREADS, MOST_IO_THREADS, default_copy_threads, default_io_threads};
use weft_client::{ConnectOptions, Identity, MemoryLimit};
use weft_command::mount_status::MountStatus;
use weft_command::{
    Failure, Outcome, While, address, check_name, log, mount_point as place, mounts, process, proxmox, units,
};
use weft_fuse::{GuestLocks, MountOptions, Role};
use weft_proto::control::ControlRequest;
use weft_proto::upkeep::Report;

/// How long the command waits for its mount process to be ready.
const READY_PATIENCE: Duration = Duration::from_secs(60);
const REPORT_PATIENCE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args)]
pub struct MountArguments {
    /// Name of the volume
    volume: String,
    /// An empty directory; it is created if it is missing
    mount_point: PathBuf,
    /// Options as in fstab: ro, bind=ADDRESS, fail_after=SECONDS, memory_mib=MIB, io_threads=NUMBER, copy_threads=NUMBER, no_local_reads, no_polling,
    /// guest_locks, no_guest_locks
    #[arg(short = 'o', value_delimiter = ',')]
    options: Vec<String>,
    /// Local address of every socket
    #[arg(long, value_parser = address::ip)]
    bind: Option<IpAddr>,
    /// Mount read-only
    #[arg(long)]
    read_only: bool,
    /// Fail operations that have waited this long for unavailable storage, instead of waiting indefinitely
    #[arg(long, value_parser = units::parse_duration)]
    fail_after: Option<Duration>,
    /// Memory budget of the mount process, in MiB (64 to 16384) or with a unit
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<String>,
    /// Take over a mount from the process that serves it, for example after an upgrade. I/O pauses briefly
    #[arg(long, conflicts_with = "read_only")]
    take_over: bool,
    /// Stay in the foreground and log to standard error
    #[arg(long)]
    foreground: bool,
    /// Log file of the mount process
    #[arg(long, default_value = "/var/log/weft-mount.log", conflicts_with = "foreground")]
    log: PathBuf,
    /// Set by the other process of the mount
    #[arg(long, hide = true, requires = "foreground")]
    role: Option<Role>,
}

#[derive(Args)]
pub struct UnmountArguments {
    /// Directory at which the volume is mounted
    mount_point: PathBuf,
    /// Unmount even if the mount is in use or its storage is unavailable; pending operations fail
    #[arg(long)]
    force: bool,
}

/// The names that `-o` accepts. Their comments are the descriptions in docs/REFERENCE.md.
#[derive(Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum MountOption {
    /// Mount read-only
    Ro,
    /// Mount read-write; the default
    Rw,
    /// Switch an existing mount between `ro` and `rw`, and change nothing else
    Remount,
    /// `bind=ADDRESS` is the local address of every socket
    Bind,
    /// `fail_after=SECONDS` fails operations that have waited this long for unavailable storage; by default they wait indefinitely
    FailAfter,
    /// `memory_mib=MIB` is the memory budget of the mount process
    MemoryMib,
    /// `io_threads=NUMBER` is how many threads encrypt and send large requests and deep queues (0 to 8); by default one for every four cores, and at most two
    IoThreads,
    /// `copy_threads=NUMBER` is how many threads at most copy and hash large requests and deep queues of reads (0 to 16); by default one for every four cores, and at most eight
    CopyThreads,
    /// Read everything from the primaries, also where a node on this machine has a replica
    NoLocalReads,
    /// Sleep between requests. This saves processor time under load, and adds latency
    NoPolling,
    /// Lock an image as QEMU does for a program that writes to it and takes no locks, so that it counts as a guest; the default on Proxmox VE
    GuestLocks,
    /// Take no locks for programs; the default elsewhere
    NoGuestLocks,
    /// Ignored by Weft: these are for mount(8) and systemd
    #[value(aliases = ["_netdev", "nofail", "auto", "noauto"])]
    Defaults,
    /// Always in effect
    #[value(aliases = ["nodiratime", "nosuid", "nodev"])]
    Noatime,
}

struct Settings {
    bind: Option<IpAddr>,
    read_only: bool,
    /// Only whether a mount that is there may be written to is changed.
    remount: bool,
    fail_after: Option<Duration>,
    memory: MemoryLimit,
    io_threads: usize,
    copy_threads: usize,
    local_reads: bool,
    polls: bool,
    guest_locks: GuestLocks,
}

impl Settings {
    fn of(arguments: &MountArguments) -> Outcome<Self> {
        let mut settings = Self {
            bind: arguments.bind,
            read_only: arguments.read_only,
            remount: false,
            fail_after: arguments.fail_after,
            memory: MemoryLimit::default(),
            io_threads: default_io_threads(),
            copy_threads: default_copy_threads(),
            local_reads: true,
            polls: true,
            guest_locks: if proxmox::is_installed() { GuestLocks::On } else { GuestLocks::Off },
        };
        if let Some(mebibytes) = &arguments.memory_mib {
            settings.memory =
                memory(mebibytes).map_err(|why| Failure::input(format!("--memory-mib {mebibytes} {why}")))?;
        }
        for option in arguments.options.iter().map(|option| option.trim()) {
            let wrong = |why: &str| Failure::input(format!("mount option `{option}` {why}"));
            if option.is_empty() || option.starts_with("x-") {
                continue;
            }
            let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
            match (MountOption::from_str(name, false), value) {
                (Ok(MountOption::Ro), None) => settings.read_only = true,
                (Ok(MountOption::Rw), None) => settings.read_only = false,
                (Ok(MountOption::NoLocalReads), None) => settings.local_reads = false,
                (Ok(MountOption::NoPolling), None) => settings.polls = false,
                (Ok(MountOption::GuestLocks), None) => settings.guest_locks = GuestLocks::On,
                (Ok(MountOption::NoGuestLocks), None) => settings.guest_locks = GuestLocks::Off,
                (Ok(MountOption::Remount), None) => settings.remount = true,
                (Ok(MountOption::Defaults | MountOption::Noatime), None) => {}
                (Ok(MountOption::Bind), Some(local)) => {
                    settings.bind = Some(address::ip(local).map_err(|why| wrong(&format!("is not valid: {why}")))?);
                }
                (Ok(MountOption::FailAfter), Some(seconds)) => {
                    let time = seconds.parse().map(Duration::from_secs).or_else(|_| units::parse_duration(seconds));
                    let time = time.map_err(|_| wrong("needs a number of seconds, or a duration such as 5m"))?;
                    settings.fail_after = Some(time);
                }
                (Ok(MountOption::MemoryMib), Some(mebibytes)) => {
                    settings.memory = memory(mebibytes).map_err(|why| wrong(&why))?;
                }
                (Ok(MountOption::IoThreads), Some(number)) => {
                    let number = number.parse().ok().filter(|number| *number <= MOST_IO_THREADS);
                    settings.io_threads =
                        number.ok_or_else(|| wrong(&format!("needs a number from 0 to {MOST_IO_THREADS}")))?;
                }
                (Ok(MountOption::CopyThreads), Some(number)) => {
                    let number = number.parse().ok().filter(|number| *number <= MOST_COPY_THREADS);
                    settings.copy_threads =
                        number.ok_or_else(|| wrong(&format!("needs a number from 0 to {MOST_COPY_THREADS}")))?;
                }
                (
                    Ok(
                        MountOption::Bind
                        | MountOption::FailAfter
                        | MountOption::MemoryMib
                        | MountOption::IoThreads
                        | MountOption::CopyThreads,
                    ),
                    None,
                ) => return Err(wrong(&format!("needs a value: write {name}=VALUE"))),
                (Ok(_), Some(_)) => return Err(wrong(&format!("takes no value: write {name}"))),
                (_, Some(directory)) if name == "cluster" => {
                    return Err(wrong(&format!("is for fstab and `mount -t weft`: write --cluster {directory}")));
                }
                _ => {
                    return Err(wrong(
                        "is not known: the options are ro, rw, bind=ADDRESS, fail_after=SECONDS, memory_mib=MIB, io_threads=NUMBER, copy_threads=NUMBER, no_local_reads, no_polling, guest_locks and no_guest_locks",
                    ));
                }
            }
        }
        Ok(settings)
    }
}

/// Reads mebibytes.
fn memory(text: &str) -> Result<MemoryLimit, String> {
    let (least, most) = (MemoryLimit::LEAST_MIB, MemoryLimit::MOST_MIB);
    let limit = units::parse_mebibytes(text).ok().and_then(MemoryLimit::from_mib);
    limit.ok_or_else(|| format!("needs a number of MiB from {least} to {most}, as in 256, 256MiB or 1GiB"))
}

/// # Errors
/// When the mountpoint cannot be used, the volume does not exist or the cluster does not answer.
pub fn mount(context: Context<'_>, arguments: &MountArguments) -> Outcome {
    check_name("volume", &arguments.volume)?;
    let settings = Settings::of(arguments)?;
    if let (Some(role), Some(identity)) = (arguments.role, context.cluster) {
        // The mount waits for this process, which therefore must not look at it.
        return in_foreground(arguments, &settings, (identity, &arguments.mount_point), Some(role));
    }
    let identity = locate::host_identity(context.cluster)?;
    let identity = std::path::absolute(&identity).unwrap_or(identity);
    place::check_machine()?;
    if settings.remount {
        // Not refused, because mount(8) adds the options of fstab to each remount.
        let needs_new_process = |option: &&String| {
            option.starts_with("no_") || *option == "guest_locks" || option.contains('=') && !option.starts_with("x-")
        };
        if let Some(option) = arguments.options.iter().find(needs_new_process) {
            log::line(format_args!(
                "note: a remount changes only ro and rw; to change `{option}`, use `weft mount --take-over` with all options"
            ));
        }
        return remount(&served(&arguments.mount_point)?, settings.read_only);
    }
    if let Ok(known) = Identity::load(&identity) {
        weft_admin::identity::check_bind(settings.bind, &known.control_addresses)?;
    }
    let mount_point = if arguments.take_over {
        served(&arguments.mount_point)?
    } else {
        let mount_point = mounts::normalize(&arguments.mount_point);
        if !arguments.foreground && is_mounted_already(arguments, &identity, &mount_point) {
            context.note_change(false);
            return show_mounted(context, "mounted", arguments, &mount_point);
        }
        place::prepare(&mount_point).inspect_err(|_| report_if_blocked(&identity, &mount_point))?;
        mount_point
    };
    if arguments.foreground {
        in_foreground(arguments, &settings, (&identity, &mount_point), None)
    } else {
        in_background(arguments, &identity, mount_point.clone())?;
        context.note_change(true);
        show_mounted(context, if arguments.take_over { "took over" } else { "mounted" }, arguments, &mount_point)
    }
}

fn show_mounted(context: Context<'_>, done: &str, arguments: &MountArguments, mount_point: &Path) -> Outcome {
    let (volume, mount_point) = (&arguments.volume, mount_point.display().to_string());
    let shown = serde_json::json!({ "volume": volume, "mount_point": mount_point });
    context.audience.show(&shown, |_| format!("{done} volume {volume} at {mount_point}"))
}

/// Whether the same command has made a mount there that still works.
fn is_mounted_already(arguments: &MountArguments, identity: &Path, mount_point: &Path) -> bool {
    let Ok(command) = command_line(arguments, identity, mount_point) else { return false };
    let is_same = |mount: &MountStatus| mount.command == command && mount.has_process() && !mount.is_fenced;
    mounts::mounted_at(mount_point).is_some_and(|mounted| mounted.is_weft())
        && MountStatus::attached().is_ok_and(|all| all.iter().any(is_same))
}

fn is_in_fstab(mount_point: &Path) -> bool {
    let mut findmnt = std::process::Command::new("findmnt");
    findmnt.args(["--fstab", "--types=weft", "--mountpoint"]).arg(mount_point);
    findmnt.output().is_ok_and(|found| found.status.success())
}

/// At boot nobody reads the refusal, so health has to repeat it.
fn report_if_blocked(identity: &Path, mount_point: &Path) {
    let is_blocked = mounts::mounted_at(mount_point).is_none_or(|mounted| mounted.is_automount())
        && std::fs::read_dir(mount_point).is_ok_and(|mut entries| entries.next().is_some());
    if is_blocked
        && crate::mount_helper::is_run_by_mount()
        && is_in_fstab(mount_point)
        && let Ok(admin) = weft_admin::Admin::connect_with(identity, REPORT_PATIENCE)
    {
        let (host, mount_point) = (weft_client::host_name(), mount_point.to_string_lossy().into_owned());
        let _ = admin.control(ControlRequest::Report(Report::BlockedMount { host, mount_point }), "report it");
    }
}

/// The process that the operator starts is the supervisor.
fn in_foreground(
    arguments: &MountArguments,
    settings: &Settings,
    (identity, mount_point): (&Path, &Path),
    role: Option<Role>,
) -> Outcome {
    let command = command_line(arguments, identity, mount_point)?;
    let what = format!("mount volume `{}` at {}", arguments.volume, mount_point.display());
    if role != Some(Role::Worker) {
        return match weft_fuse::supervise(&command, arguments.take_over, role).doing(what)? {
            0 => Ok(()),
            // The worker has said why.
            code => std::process::exit(code.into()),
        };
    }
    let mut connect = ConnectOptions::new(identity);
    connect.bind = settings.bind;
    connect.fail_after = settings.fail_after;
    connect.memory = settings.memory;
    connect.is_long_lived = true;
    connect.io_threads = settings.io_threads;
    connect.copy_threads = settings.copy_threads;
    connect.local_reads = settings.local_reads;
    crate::allocator::use_one_heap(settings.memory);
    weft_transport::polling::allow(settings.polls);
    let mut options = MountOptions::new(connect, &arguments.volume, mount_point);
    options.read_only = settings.read_only;
    options.guest_locks = settings.guest_locks;
    weft_fuse::serve_supervised(options, &command).doing(what)
}

/// The arguments of `weft` for the same mount in the background.
fn command_line(arguments: &MountArguments, identity: &Path, mount_point: &Path) -> Outcome<Vec<String>> {
    let text = |path: &Path| {
        let wrong = || Failure::input(format!("{} is not valid UTF-8: rename it", path.display()));
        path.to_str().map(str::to_owned).ok_or_else(wrong)
    };
    let mut again = vec!["--cluster".to_owned(), text(identity)?, "mount".to_owned()];
    again.extend([arguments.volume.clone(), text(mount_point)?]);
    for option in &arguments.options {
        again.extend(["-o".to_owned(), option.clone()]);
    }
    if let Some(bind) = arguments.bind {
        again.extend(["--bind".to_owned(), bind.to_string()]);
    }
    if let Some(time) = arguments.fail_after {
        again.extend(["--fail-after".to_owned(), format!("{}s", time.as_secs())]);
    }
    if let Some(mebibytes) = &arguments.memory_mib {
        again.extend(["--memory-mib".to_owned(), mebibytes.clone()]);
    }
    again.extend(arguments.read_only.then(|| "--read-only".to_owned()));
    Ok(again)
}

/// `mount -o remount,ro`, and back.
fn remount(mount_point: &Path, read_only: bool) -> Outcome {
    let access = if read_only { MountFlags::RDONLY } else { MountFlags::empty() };
    let flags = MountFlags::NOSUID | MountFlags::NODEV | access;
    let what = format!("make {} {}", mount_point.display(), if read_only { "read-only" } else { "writable" });
    rustix::mount::mount_remount(mount_point, flags, "").doing(what)
}

/// Where a mount is that is served.
fn served(path: &Path) -> Outcome<PathBuf> {
    let mount_point = std::fs::canonicalize(path).unwrap_or_else(|_| mounts::normalize(path));
    if mounts::mounted_at(&mount_point).is_some_and(|mounted| mounted.is_weft()) {
        return Ok(mount_point);
    }
    let shown = path.display();
    Err(Failure::input(format!("no Weft volume is mounted at {shown}: leave out --take-over to mount one")))
}

/// Starts the same command with `--foreground` as a process of its own and waits until the kernel shows the mount.
fn in_background(arguments: &MountArguments, identity: &Path, mount_point: PathBuf) -> Outcome {
    let mut again = command_line(arguments, identity, &mount_point)?;
    again.push("--foreground".to_owned());
    again.extend(arguments.take_over.then(|| "--take-over".to_owned()));
    // Only the automounter's own process group may look at such a place. Any other would wait there for itself.
    let automount = mounts::mounted_at(&mount_point).is_some_and(|mounted| mounted.is_automount());
    let group = if automount { process::Group::Inherited } else { process::Group::Own };
    let log::LogFile { file, path: log_path } = log::LogFile::open(&arguments.log)?;
    let process = process::spawn_self(&again, file, None, group)?;
    let deadline = Instant::now() + READY_PATIENCE;
    let is_ready = || {
        if arguments.take_over {
            weft_fuse::served_by(&mount_point) == u32::try_from(process.pid).ok()
        } else {
            mounts::mounted_at(&mount_point).is_some_and(|mounted| mounted.is_weft())
        }
    };
    while !is_ready() {
        process::reap_children();
        if !process.is_alive() {
            let said = process::last_lines(&log_path, 1);
            return Err(Failure::failed(format!("the mount process ended: {said} (log: {})", log_path.display())));
        }
        if Instant::now() > deadline {
            if arguments.take_over {
                // The new process may hold the mount already, and killing it would end the mount.
                return Err(Failure::failed(format!(
                    "the take-over of {} has not ended within {} s, and goes on in the background: see {}",
                    mount_point.display(),
                    READY_PATIENCE.as_secs(),
                    log_path.display()
                )));
            }
            process.kill_with_descendants();
            return Err(Failure::failed(format!(
                "{} was not mounted within {} s: see {}",
                mount_point.display(),
                READY_PATIENCE.as_secs(),
                log_path.display()
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    if let Err(why) = scope::move_out_of_login(process, &mount_point) {
        let shown = mount_point.display();
        log::line(format_args!(
            "warning: the mount process still belongs to this login, so a logout or shutdown can end it before the guests ({why}). \
             Put {shown} into /etc/fstab, unmount it, and mount it with `systemctl start {shown}`"
        ));
    }
    Ok(())
}

/// # Errors
/// When it is no Weft mount, or in use.
pub fn unmount(context: Context<'_>, arguments: &UnmountArguments) -> Outcome {
    let mount_point = mounts::normalize(&arguments.mount_point);
    let shown = mount_point.display();
    match mounts::mounted_at(&mount_point) {
        Some(mounted) if mounted.is_weft() => {}
        Some(mounted) => {
            return Err(Failure::input(format!(
                "{shown} is not a Weft mount but {}: use `umount`",
                mounted.filesystem
            )));
        }
        None => return Err(Failure::input(format!("nothing is mounted at {shown}: see `weft client list`"))),
    }
    let flags = if arguments.force { UnmountFlags::DETACH | UnmountFlags::FORCE } else { UnmountFlags::empty() };
    mounts::unmount(&mount_point, flags).map_err(|error| match error {
        rustix::io::Errno::BUSY => Failure::failed(format!(
            "{shown} is in use: end the programs that use it (`fuser -vm {shown}` shows them), or repeat with --force"
        )),
        rustix::io::Errno::PERM => Failure::failed(format!("unmounting {shown} needs root: run it again with `sudo`")),
        other => Failure::failed(format!("could not unmount {shown}: {other}")),
    })?;
    context.audience.show(&serde_json::json!({ "mount_point": shown.to_string() }), |_| format!("unmounted {shown}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    fn settings(options: &str) -> Outcome<Settings> {
        let line = MountArguments::augment_args(clap::Command::new("mount"));
        let matches = line.try_get_matches_from(["mount", "vms", "/mnt/vms", "-o", options]).unwrap();
        Settings::of(&MountArguments::from_arg_matches(&matches).unwrap())
    }

    #[test]
    fn options_of_fstab_are_applied_ignored_or_refused() {
        let ignored = "defaults,_netdev,nofail,auto,noauto,noatime,nodiratime,nosuid,nodev,x-systemd.mount-timeout=5";
        let given = settings(&format!("{ignored},rw,ro,remount,bind=10.0.0.1,fail_after=30,memory_mib=128")).unwrap();
        assert!(given.read_only && given.remount);
        assert_eq!((given.bind, given.fail_after), (Some([10, 0, 0, 1].into()), Some(Duration::from_secs(30))));
        assert!(!settings("ro,rw").unwrap().read_only);
        let with_units = settings("bind=[fd00::1], fail_after=2m,,memory_mib=1G").unwrap();
        assert_eq!((with_units.bind, with_units.fail_after), ("fd00::1".parse().ok(), Some(Duration::from_secs(120))));
        assert_eq!(Some(with_units.memory), MemoryLimit::from_mib(1024));
        for wrong in ["ro=1", "RO", "bind", "bind=10.1", "cluster=/etc/weft", "fail-after=30", "memory_mib=1", "atime"]
        {
            assert!(settings(wrong).is_err(), "{wrong}");
        }
    }
}
