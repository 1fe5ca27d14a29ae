//! A hypervisor: an identity and a mount of the volume.

use super::process::spawn_logged;
use super::{Cluster, VOLUME};
use crate::lifetime::report::{Check, Doing, Outcome};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal};
use std::fs;
use std::path::PathBuf;
use std::process::Child;
use weft_tests::program::{children, signal_family};

pub struct Host {
    pub name: String,
    pub identity: PathBuf,
    pub mount_point: PathBuf,
    pub address: String,
    pub options: &'static str,
    process: Option<Child>,
}

impl Host {
    pub fn join(cluster: &Cluster) -> Outcome<Self> {
        let number = cluster.next_number();
        let name = format!("hv{number}");
        let (identity, mount_point) = (cluster.root.join(&name), cluster.root.join(format!("mnt-{name}")));
        fs::create_dir(&mount_point).doing("create a mount point")?;
        cluster.repeat(&format!("join {name}"), || {
            let token = cluster.token("client", &name)?;
            cluster.run(cluster.weft(&["client", "join", &token, "--dir"]).arg(&identity))
        })?;
        Ok(Self { name, identity, mount_point, address: format!("127.200.0.{number}"), options: "rw", process: None })
    }

    fn spawn(&self, cluster: &Cluster, more: &[&str]) -> Outcome<Child> {
        let mut command = cluster.weft_as(&self.identity, &["mount", "--foreground", "--bind", &self.address]);
        command.args(["-o", self.options]).args(more).arg(VOLUME).arg(&self.mount_point);
        spawn_logged(&mut command, &cluster.logs.join(format!("{}.log", self.name)))
    }

    /// Types `weft mount` once. Whether it mounted; it gives up when the cluster does not answer.
    pub fn try_mount(&mut self, cluster: &Cluster) -> Outcome<bool> {
        let entry = format!(" {} fuse.weft ", self.mount_point.display());
        let (mut process, mut is_mounted) = (self.spawn(cluster, &[])?, false);
        cluster.wait(Check::Command, &format!("the mount of {}", self.name), || {
            is_mounted = fs::read_to_string("/proc/self/mounts").doing("list the mounts")?.contains(&entry);
            Ok(is_mounted || !matches!(process.try_wait(), Ok(None)))
        })?;
        self.process = Some(process);
        Ok(is_mounted)
    }

    pub fn mount(&mut self, cluster: &Cluster) -> Outcome {
        cluster.wait(Check::Command, &format!("the mount of {}", self.name), || self.try_mount(cluster))
    }

    /// Hands the mount to a process of the current program, while it is in use.
    pub fn take_over(&mut self, cluster: &Cluster) -> Outcome {
        let mut next = self.spawn(cluster, &["--take-over", "-o", "io_threads=2,copy_threads=2"])?;
        cluster.wait(Check::Command, &format!("the take-over of the mount of {}", self.name), || {
            if !matches!(next.try_wait(), Ok(None)) {
                next = self.spawn(cluster, &["--take-over"])?;
            }
            Ok(self.process.as_mut().is_none_or(|former| !matches!(former.try_wait(), Ok(None))))
        })?;
        self.process = Some(next);
        Ok(())
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            signal_family(Pid::from_child(process), signal);
        }
    }

    pub fn worker(&self) -> Option<Pid> {
        children(Pid::from_child(self.process.as_ref()?)).pop()
    }

    /// Ends the mount without waiting for the cluster.
    pub fn kill(&mut self) -> Outcome {
        self.process.take().iter_mut().for_each(weft_tests::program::end);
        unmount(&self.mount_point, UnmountFlags::DETACH).doing(format_args!("unmount on {}", self.name))
    }

    pub fn unmount(&mut self, cluster: &Cluster) -> Outcome {
        cluster.repeat(&format!("unmount on {}", self.name), || {
            cluster.run(cluster.weft(&["unmount"]).arg(&self.mount_point))
        })?;
        let mut process = self.process.take();
        cluster.wait(Check::Hang, &format!("the mount process of {} to end", self.name), || {
            Ok(process.as_mut().is_none_or(|process| !matches!(process.try_wait(), Ok(None))))
        })
    }
}
