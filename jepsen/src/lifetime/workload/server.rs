//! The process of the workload: runs the workers, reports their progress, and carries out requests.

use super::blocks::{Image, Versions};
use super::names::Names;
use super::sparse::SparseFile;
use super::{Message, Pulse, Request, Settings, Worker};
use crate::lifetime::lock;
use crate::lifetime::report::{Doing, Outcome};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Between two steps of a worker: the test looks for faults, and leaves the processors to the cluster.
const IMAGE_REST: Duration = Duration::from_millis(50);
const NAMES_REST: Duration = Duration::from_millis(70);

struct Server<'a> {
    settings: &'a Settings,
    images: &'a [Mutex<Image>; 2],
    names: &'a Mutex<Names>,
    sparse: &'a Mutex<SparseFile>,
    /// Of the two images, the names, the sparse file, and the requests.
    pulses: &'a [Pulse; 5],
    paused: &'a AtomicBool,
    before_snapshot: Vec<Versions>,
    snapshots: BTreeMap<String, Vec<Versions>>,
}

fn send(message: &Message) {
    println!("{}", serde_json::to_string(message).unwrap_or_default());
}

fn or_exit<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|what| {
        send(&Message::Violation(what));
        std::process::exit(1)
    })
}

fn work(worker: &Mutex<impl Worker>, pulse: &Pulse, paused: &AtomicBool, rest: Duration) {
    loop {
        sleep(rest);
        let mut worker = lock(worker);
        if !paused.load(Ordering::SeqCst) {
            or_exit(worker.step(pulse));
            pulse.steps.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub fn serve(settings: &Settings) -> Outcome {
    let (pulses, paused) = (<[Pulse; 5]>::default(), AtomicBool::new(false));
    let ([first, second], seed) = (&settings.mounts, settings.seed);
    let image = |number, mounts| Mutex::new(or_exit(Image::create(number, mounts, seed, &pulses[4])));
    let images = [image(0, [first.clone(), second.clone()]), image(1, [second.clone(), first.clone()])];
    let names = Mutex::new(or_exit(Names::create(settings.mounts.clone(), seed, &pulses[4])));
    let sparse = &Mutex::new(or_exit(SparseFile::create(settings.mounts.clone(), seed, &pulses[4])));
    let (images, names, pulses, paused) = (&images, &names, &pulses, &paused);
    std::thread::scope(|scope| {
        for (image, pulse) in images.iter().zip(pulses) {
            scope.spawn(move || work(image, pulse, paused, IMAGE_REST));
        }
        scope.spawn(|| work(names, &pulses[2], paused, NAMES_REST));
        scope.spawn(|| work(sparse, &pulses[3], paused, NAMES_REST));
        scope.spawn(|| {
            loop {
                send(&Message::Progress(pulses.iter().map(Pulse::progress).collect()));
                sleep(REPORT_INTERVAL);
            }
        });
        let (before_snapshot, snapshots) = Default::default();
        let mut server = Server { settings, images, names, sparse, pulses, paused, before_snapshot, snapshots };
        for line in std::io::stdin().lines().map_while(Result::ok) {
            let request = or_exit(serde_json::from_str(&line).doing("read a request").map_err(|wrong| wrong.what));
            or_exit(server.carry_out(request));
            send(&Message::Done);
        }
        std::process::exit(0)
    })
}

impl Server<'_> {
    fn each_worker(&self, act: impl Fn(&mut dyn Worker) -> Result<(), String>) -> Result<(), String> {
        self.images.iter().try_for_each(|image| act(&mut *lock(image)))?;
        act(&mut *lock(self.sparse))?;
        act(&mut *lock(self.names))
    }

    fn versions(&self) -> Vec<Versions> {
        self.images.iter().map(|image| lock(image).versions.clone()).collect()
    }

    fn read_snapshot(&self, name: &str, oldest: &[Versions], newest: &[Versions]) -> Result<Vec<Versions>, String> {
        let read = |at: usize| {
            let directory = self.settings.mounts[at].join(".snapshots").join(name);
            lock(&self.images[at]).read_between(&directory, (&oldest[at], &newest[at]), &self.pulses[4])
        };
        (0..self.images.len()).map(read).collect()
    }

    fn carry_out(&mut self, request: Request) -> Result<(), String> {
        let pulse = &self.pulses[4];
        match request {
            Request::Pause => {
                self.paused.store(true, Ordering::SeqCst);
                self.each_worker(|_| Ok(()))?;
            }
            Request::Resume => self.paused.store(false, Ordering::SeqCst),
            Request::Close => self.each_worker(|worker| worker.close(pulse))?,
            Request::Audit => {
                self.each_worker(|worker| worker.audit(pulse))?;
                for (name, versions) in &self.snapshots {
                    self.read_snapshot(name, versions, versions)?;
                }
            }
            Request::AllowNoSpace(allowed) => {
                self.pulses.iter().for_each(|pulse| pulse.allows_no_space.store(allowed, Ordering::SeqCst));
            }
            Request::SnapshotBegins => self.before_snapshot = self.versions(),
            Request::SnapshotTaken(name) => {
                let versions = self.read_snapshot(&name, &self.before_snapshot, &self.versions())?;
                self.snapshots.insert(name, versions);
            }
            Request::ForgetSnapshot(name) => drop(self.snapshots.remove(&name)),
            Request::Restored { unreadable } => {
                lock(self.names).begin_after_restore(&unreadable, pulse)?;
                lock(self.sparse).replace(pulse)?;
            }
        }
        Ok(())
    }
}
