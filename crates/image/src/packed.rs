//! Images as people keep and download them: compressed. They are unpacked into a file without a name, which is gone when the command
//! ends, however it ends.
//!
//! The programs that everybody has for it do the work. Must not know: what an image is.

use crate::PIECE_BYTES;
use crate::copy::is_zero;
use crate::foreign::{self, Foreign};
use crate::kind;
use indicatif::{ProgressBar, ProgressStyle};
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_command::{Failure, Outcome, While};

/// First bytes, the program that unpacks them, and the Debian package that has it.
const KINDS: [(&[u8], &str, &str); 7] = [
    (b"\x1f\x8b", "gzip", "gzip"),
    (b"\xfd7zXZ\0", "xz", "xz-utils"),
    (b"\x28\xb5\x2f\xfd", "zstd", "zstd"),
    // `pzstd` begins with a skippable frame.
    (b"\x50\x2a\x4d\x18", "zstd", "zstd"),
    (b"BZh", "bzip2", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4", "lz4"),
    (b"\x89LZO\0", "lzop", "lzop"),
];
const HEAD_BYTES: u64 = 6;
const ENDINGS: [&str; 7] = ["gz", "tgz", "xz", "zst", "bz2", "lz4", "lzo"];

pub enum Unpacked {
    NotCompressed,
    /// The content, with its holes.
    File(File),
    /// Known from its first bytes, so that a large backup is refused at once.
    Foreign {
        program: &'static str,
        content: Foreign,
    },
}

/// The name of what is in a compressed file.
#[must_use]
pub fn without_ending(name: &Path) -> PathBuf {
    let is_known =
        name.extension().is_some_and(|ending| ENDINGS.iter().any(|known| ending.eq_ignore_ascii_case(known)));
    if is_known { name.with_extension("") } else { name.to_owned() }
}

/// The program that unpacks a file with these first bytes.
#[must_use]
pub fn program_for(head: &[u8]) -> Option<&'static str> {
    KINDS.iter().find(|(magic, ..)| head.starts_with(magic)).map(|(_, program, _)| *program)
}

/// What is in this part of a file.
///
/// # Errors
/// One sentence when it is damaged or cut off, when there is no room for it, or the program is missing.
pub fn unpack(mut file: &File, part: &Range<u64>, path: &Path) -> Outcome<Unpacked> {
    let shown = path.display();
    let head = kind::first_bytes(file, part, HEAD_BYTES, path)?;
    let Some((_, program, package)) = KINDS.iter().find(|(magic, _, _)| head.starts_with(magic)) else {
        return Ok(Unpacked::NotCompressed);
    };
    file.seek(SeekFrom::Start(part.start)).doing(format!("read {shown}"))?;
    let mut unpacking = Command::new(program);
    unpacking.arg("-dc").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = unpacking.spawn().map_err(|error| match error.kind() {
        ErrorKind::NotFound => Failure::failed(format!(
            "{shown} is compressed by {program}, which is not installed: `apt-get install {package}`"
        )),
        _ => Failure::failed(format!("could not start {program}: {error}")),
    })?;
    let mut input = child.stdin.take().ok_or("it takes no input").doing(format!("start {program}"))?;
    let mut output = child.stdout.take().ok_or("its output cannot be read").doing(format!("start {program}"))?;
    let (fed, written) = std::thread::scope(|scope| {
        let feeding = scope.spawn(move || std::io::copy(&mut file.take(part.end - part.start), &mut input));
        let written = take_output(&mut output, program, path);
        if !matches!(written, Ok(Unpacked::File(_))) {
            // It may wait for somebody who takes its bytes.
            let _ = child.kill();
        }
        (feeding.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), written)
    });
    let ended = child.wait_with_output().doing(format!("unpack {shown}"))?;
    let unpacked = written?;
    if matches!(unpacked, Unpacked::Foreign { .. }) {
        return Ok(unpacked);
    }
    if !ended.status.success() {
        let said = String::from_utf8_lossy(&ended.stderr);
        let said = said.lines().find(|line| !line.trim().is_empty()).unwrap_or("it gave no reason").trim();
        return Err(Failure::input(format!(
            "{shown} is damaged or truncated ({said}): get a whole copy and import that (or, if these bytes are the disk, add \
             `--format raw`)"
        )));
    }
    match fed {
        // A program that is content may leave padding unread.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error).doing(format!("read {shown}")),
        _ => Ok(unpacked),
    }
}

fn take_output(output: &mut impl Read, program: &'static str, path: &Path) -> Outcome<Unpacked> {
    let mut head = Vec::new();
    output.by_ref().take(foreign::HEAD_BYTES).read_to_end(&mut head).doing(format!("unpack {}", path.display()))?;
    match foreign::recognise(&head) {
        Some(content) => Ok(Unpacked::Foreign { program, content }),
        None => write_out(&mut head.as_slice().chain(output), path).map(Unpacked::File),
    }
}

/// A file without a name that can take a whole image, and what a failure to write it is to say.
///
/// # Errors
/// When it cannot be made.
pub fn scratch_file(verb: &str, path: &Path) -> Outcome<(File, String)> {
    let directory =
        std::env::var_os("TMPDIR").filter(|name| !name.is_empty()).map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let doing = format!("{verb} {} in {} (TMPDIR names another place)", path.display(), directory.display());
    Ok((tempfile::tempfile_in(&directory).doing(&doing)?, doing))
}

/// All of `content` in a file without a name, with holes for its zeros.
///
/// # Errors
/// When it cannot be read, or there is no space for it.
pub fn write_out(content: &mut impl Read, path: &Path) -> Outcome<File> {
    let (file, unpacking) = scratch_file("unpack", path)?;
    let bar = progress(path);
    let (mut buffer, mut end) = (vec![0; PIECE_BYTES as usize], 0);
    loop {
        let length = fill(content, &mut buffer).doing(&unpacking)?;
        if !is_zero(&buffer[..length]) {
            file.write_all_at(&buffer[..length], end).doing(&unpacking)?;
        }
        end += length as u64;
        bar.set_position(end);
        if length < buffer.len() {
            break;
        }
    }
    file.set_len(end).doing(&unpacking)?;
    bar.finish_and_clear();
    Ok(file)
}

/// Fewer bytes than there is room for: these are the last.
pub fn fill(from: &mut impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match from.read(&mut buffer[length..]) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

fn progress(path: &Path) -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} unpacking {msg}: {binary_bytes}, {binary_bytes_per_sec}")
    {
        bar.set_style(style);
    }
    bar.set_message(path.display().to_string());
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
