//! QEMU's tools as seen from here: what `qemu-img` says about an image, and `qemu-nbd` serving one on a Unix socket.
//!
//! Such an image is read and written through `qemu-nbd`, block by block. A conversion to a raw file first would need
//! the space twice and would read the image twice.

use crate::kind::{Disk, Format};
use crate::nbd::NbdClient;
use serde::Deserialize;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While};

/// How long `qemu-nbd` may take to offer its socket.
const SERVER_PATIENCE: Duration = Duration::from_secs(10);

/// An image as QEMU's tools are to open it: exactly these bytes of this file, in exactly this format. Nothing is guessed from the
/// name, so one with a colon is no protocol, nor from the contents.
#[derive(Clone)]
pub struct Address {
    options: Vec<(String, OsString)>,
    /// As people know it.
    path: PathBuf,
    /// The files that have the data, ascending.
    data_files: Vec<DataFile>,
}

/// A file that has the data of a disk from some offset on.
#[derive(Clone, Copy, Debug)]
pub struct DataFile {
    pub disk_offset: u64,
    pub length_bytes: u64,
}

impl Address {
    /// `at`: where the tools find the bytes of `path`.
    #[must_use]
    pub fn of(path: &Path, at: &Path, length_bytes: u64, disk: &Disk) -> Self {
        let driver =
            if at.metadata().is_ok_and(|file| file.file_type().is_block_device()) { "host_device" } else { "file" };
        let part = &disk.part;
        let data_files = vec![DataFile { disk_offset: 0, length_bytes: part.end - part.start }];
        let mut address = Self { options: Vec::new(), path: path.to_owned(), data_files };
        address.set("driver", disk.format.qemu_name());
        if disk.format == Format::Vhd {
            // By the geometry, which QEMU prefers for some creators, the disk would lose its end and the backup GPT there.
            address.set("force_size_calc", "current_size");
        }
        let within = if *part == (0..length_bytes) {
            "file"
        } else {
            address.set("file.driver", "raw");
            address.set("file.offset", part.start.to_string());
            address.set("file.size", (part.end - part.start).to_string());
            "file.file"
        };
        address.set(&format!("{within}.driver"), driver);
        address.set(&format!("{within}.filename"), at);
        address
    }

    /// A VMDK whose descriptor is `at`.
    #[must_use]
    pub fn of_descriptor(path: &Path, at: &Path, extents: Vec<DataFile>) -> Self {
        Self { data_files: extents, ..Self::of(path, at, 0, &Disk { format: Format::Vmdk, part: 0..0 }) }
    }

    /// Takes the place of the name in the image.
    pub fn set_data_file(&mut self, at: &Path, length_bytes: u64) {
        self.set("data-file.driver", "file");
        self.set("data-file.filename", at);
        self.data_files = vec![DataFile { disk_offset: 0, length_bytes }];
    }

    /// Takes the place of the name in the image. `backing` is a whole file: QEMU passes over that name only for a `backing.file.filename`.
    pub fn set_backing(&mut self, backing: Self) {
        self.options.extend(backing.options.into_iter().map(|(key, value)| (format!("backing.{key}"), value)));
    }

    /// It is read although somebody writes to it.
    pub fn share(&mut self) {
        self.set("force-share", "on");
    }

    fn set(&mut self, key: &str, value: impl Into<OsString>) {
        self.options.push((key.to_owned(), value.into()));
    }

    fn as_argument(&self) -> OsString {
        let option = |(key, value): &(String, OsString)| {
            // A comma ends an option, two are one.
            let value = value.as_bytes().split(|byte| *byte == b',').collect::<Vec<_>>().join(&b",,"[..]);
            [key.as_bytes(), b"=", &value].concat()
        };
        OsString::from_vec(self.options.iter().map(option).collect::<Vec<_>>().join(&b','))
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ImageInfo {
    pub virtual_size: u64,
    #[serde(default)]
    pub backing_filename: Option<String>,
    #[serde(default)]
    pub encrypted: bool,
    /// A guest was killed while it had the image open. QEMU mends the reference counts when it opens it for writing; who reads
    /// needs none.
    #[serde(default)]
    dirty_flag: bool,
    #[serde(default)]
    pub backing_filename_format: Option<String>,
    #[serde(default)]
    format_specific: serde_json::Value,
}

impl ImageInfo {
    /// A VMDK notes which content its parent had; other formats fit on anything.
    #[must_use]
    pub fn fits_on(&self, parent: &Self) -> bool {
        let wanted = &self.format_specific["data"]["parent-cid"];
        wanted.is_null() || *wanted == parent.format_specific["data"]["cid"]
    }
}

/// A run of an image as `qemu-img map` lists it.
#[derive(Clone, Debug, Deserialize)]
struct MapEntry {
    start: u64,
    length: u64,
    data: bool,
    zero: bool,
    /// Some image of the chain has written or zeroed it. QEMU says so from 6.1 on.
    present: Option<bool>,
    /// 0 in the image itself, 1 in its backing file, and so on.
    depth: u32,
    /// Where its bytes lie in the image file; absent for compressed clusters and holes.
    offset: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct CheckReport {
    #[serde(default)]
    corruptions: u64,
    #[serde(default)]
    check_errors: u64,
}

/// "This image format does not support checks".
const NO_CHECKS: i32 = 63;

fn qemu_img(command: &str, image: &Address) -> Outcome<Output> {
    let arguments = [command, "--output=json", "--image-opts"];
    let run = Command::new("qemu-img").args(arguments).arg(image.as_argument()).stdin(Stdio::null()).output();
    run.map_err(|error| missing_tool("qemu-img", &error))
}

fn missing_tool(tool: &str, error: &std::io::Error) -> Failure {
    if error.kind() == std::io::ErrorKind::NotFound {
        return Failure::failed(format!("{tool} is not installed: install it with `apt-get install qemu-utils`"));
    }
    Failure::failed(format!("could not run {tool}: {error}"))
}

/// The first line of what a tool said, without how it was called.
fn reason(bytes: &[u8]) -> String {
    let said = String::from_utf8_lossy(bytes);
    if said.contains("contains a log that needs to be replayed") {
        return "its host has crashed, and its log has to be replayed: run `qemu-img check -r all` on a copy, and import that".to_owned();
    }
    let line = said.lines().next().unwrap_or("no reason given");
    // "qemu-img: Could not open 'driver=...': why"
    line.rsplit_once("': ").map_or(line, |(_, why)| why).to_owned()
}

/// What its header says.
///
/// # Errors
/// When the tool is missing or cannot read the image.
pub fn info(image: &Address) -> Outcome<ImageInfo> {
    let path = image.path.display();
    let output = qemu_img("info", image)?;
    if !output.status.success() {
        return Err(Failure::input(format!("{path} is not a readable image: {}", reason(&output.stderr))));
    }
    serde_json::from_slice(&output.stdout).doing(format!("understand what qemu-img says of {path}"))
}

pub struct Map {
    /// Ascending; everything else reads as zeros.
    pub data: Vec<Range<u64>>,
    /// What the image itself has written or zeroed, and with an older QEMU also some of what it has not.
    pub own: Vec<Range<u64>>,
}

/// Refuses an image whose tables are damaged or whose clusters lie past the end of the file, and gives the runs that
/// hold data otherwise.
///
/// # Errors
/// As said.
pub fn map(image: &Address, info: &ImageInfo) -> Outcome<Map> {
    let path = image.path.display();
    let check = qemu_img("check", image)?;
    let report: Option<CheckReport> = serde_json::from_slice(&check.stdout).ok();
    let counts_are_old = info.dirty_flag && report.as_ref().is_some_and(|r| r.check_errors == 0);
    let damaged = report.as_ref().is_none_or(|r| r.corruptions > 0 || r.check_errors > 0);
    if damaged && !counts_are_old && check.status.code() != Some(NO_CHECKS) {
        return Err(Failure::input(format!(
            "{path} is damaged or truncated: `qemu-img check` finds errors in it; get a whole copy and import that"
        )));
    }
    let output = qemu_img("map", image)?;
    if !output.status.success() {
        return Err(Failure::input(format!("{path} cannot be read: {}", reason(&output.stderr))));
    }
    let entries: Vec<MapEntry> =
        serde_json::from_slice(&output.stdout).doing(format!("understand the map of {path}"))?;
    // An entry covers neighbouring clusters, so its end counts. QEMU would read zeros for what is missing.
    let short_file = entries.iter().filter(|e| e.data && e.depth == 0).find_map(|e| {
        let file = image.data_files.iter().rfind(|file| file.disk_offset <= e.start)?;
        (e.offset?.saturating_add(e.length) > file.length_bytes).then_some(file.length_bytes)
    });
    if let Some(length) = short_file {
        return Err(Failure::input(format!(
            "{path} is truncated: it refers to data past its end at {length} bytes; get a whole copy and import that"
        )));
    }
    let own = entries.iter().filter(|e| e.depth == 0 && e.present != Some(false));
    let own = own.map(|e| e.start..e.start + e.length).collect();
    let with_data = entries.into_iter().filter(|e| e.data && !e.zero && e.length > 0);
    Ok(Map { data: with_data.map(|e| e.start..e.start + e.length).collect(), own })
}

/// Makes an empty qcow2 image.
///
/// # Errors
/// When the tool is missing or fails.
pub fn create_qcow2(image: &Path, size_bytes: u64) -> Outcome {
    let run = Command::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        // A name with a colon in front would be a protocol, one with a dash an option.
        .arg(Path::new(".").join(image))
        .arg(size_bytes.to_string())
        .stdin(Stdio::null())
        .output()
        .map_err(|error| missing_tool("qemu-img", &error))?;
    if run.status.success() {
        return Ok(());
    }
    Err(Failure::failed(format!("could not create {}: {}", image.display(), reason(&run.stderr))))
}

/// Whether a served image may be changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Serve {
    ReadOnly,
    Writable,
}

/// A `qemu-nbd` of our own, and a connection to it. Ends with the connection.
pub struct ServedImage {
    pub connection: NbdClient,
    child: Child,
}

impl ServedImage {
    /// # Errors
    /// When the tool is missing, or does not serve the image.
    pub fn start(image: &Address, access: Serve) -> Outcome<Self> {
        let directory = private_directory()?;
        let socket = directory.join("nbd");
        let mut command = Command::new("qemu-nbd");
        command.arg(format!("--socket={}", socket.display())).arg("--cache=writeback");
        match access {
            Serve::ReadOnly => command.arg("--read-only"),
            Serve::Writable => command.arg("--discard=unmap"),
        };
        command
            .arg("--image-opts")
            .arg(image.as_argument())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| {
            // The directory is empty; nothing else depends on it.
            let _ = std::fs::remove_dir(&directory);
            missing_tool("qemu-nbd", &error)
        })?;
        Self::connect(child, directory, &socket, &image.path)
    }

    fn connect(mut child: Child, directory: PathBuf, socket: &Path, image: &Path) -> Outcome<Self> {
        let deadline = Instant::now() + SERVER_PATIENCE;
        let failure = loop {
            if socket.exists() {
                match NbdClient::connect(socket) {
                    Ok(connection) => {
                        // Now, so that nothing stays when this process is killed. The server ends with its connection.
                        let _ = std::fs::remove_dir_all(&directory);
                        return Ok(Self { connection, child });
                    }
                    // The socket has its name a moment before the server listens on it.
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {}
                    Err(error) => break error.to_string(),
                }
            }
            if let Ok(Some(_)) = child.try_wait() {
                let mut text = String::new();
                if let Some(stderr) = child.stderr.as_mut() {
                    // What it said is only decoration of the error.
                    let _ = std::io::Read::read_to_string(stderr, &mut text);
                }
                break reason(text.as_bytes());
            }
            if Instant::now() > deadline {
                break "it offered no socket in time".to_owned();
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        end(&mut child);
        // The failure is what is worth telling.
        let _ = std::fs::remove_dir_all(&directory);
        Err(Failure::failed(format!("qemu-nbd could not open {}: {failure}", image.display())))
    }

    /// Disconnects and waits until the server has closed the image.
    ///
    /// # Errors
    /// When the server failed, so that what was written may be incomplete.
    pub fn finish(mut self) -> Outcome {
        self.connection.disconnect().doing("end the connection to qemu-nbd")?;
        let status = self.child.wait().doing("wait for qemu-nbd")?;
        if status.success() { Ok(()) } else { Err(Failure::failed(format!("qemu-nbd failed ({status})"))) }
    }
}

impl Drop for ServedImage {
    fn drop(&mut self) {
        end(&mut self.child);
    }
}

fn end(child: &mut Child) {
    if let Ok(None) = child.try_wait() {
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// A directory that only this user may enter: who reaches the socket can read the image.
fn private_directory() -> Outcome<PathBuf> {
    let mut builder = tempfile::Builder::new();
    let made = builder.prefix("weft-nbd-").permissions(std::fs::Permissions::from_mode(0o700)).tempdir();
    Ok(made.doing(format!("create a directory in {}", std::env::temp_dir().display()))?.keep())
}
