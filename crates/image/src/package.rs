//! The files of an appliance: the members of a tar archive, or the files beside an OVF description. They are read where they lie.
//!
//! Must not know: which of them are disks.

use crate::beside::{self, Beside};
use crate::in_use::{self, Running};
use crate::kind;
use crate::shell::quoted;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use weft_command::{Failure, Outcome, While};

/// A disk of 16 TiB in pieces of 2 GiB has half as many.
const MAX_MEMBERS: usize = 16384;
const BLOCK_BYTES: u64 = 512;
/// The number of a piece follows the file's name and a dot.
const PIECE_DIGITS: usize = 9;

#[derive(Clone)]
pub struct Member {
    pub name: String,
    pub file: Rc<File>,
    pub part: Range<u64>,
}

pub struct Package<'p> {
    pub path: &'p Path,
    pub members: Vec<Member>,
    /// No member is missing from the end.
    pub is_terminated: bool,
    /// The files that are read beside a description. `None`: it is an archive.
    pub named: Option<Vec<PathBuf>>,
}

impl Member {
    #[must_use]
    pub const fn length_bytes(&self) -> u64 {
        self.part.end - self.part.start
    }

    /// Whether its name has this ending, in any case. macOS adds a `._NAME` with attributes for each file.
    #[must_use]
    pub fn ends_with(&self, ending: &str) -> bool {
        let name = self.name.rsplit('/').next().unwrap_or_default();
        !name.starts_with("._") && name.to_lowercase().ends_with(ending)
    }
}

/// The name of the whole file and the number, if this names a piece.
#[must_use]
pub fn piece_of(name: &str) -> Option<(&str, usize)> {
    let (whole, number) = name.rsplit_once('.').filter(|(_, number)| number.len() == PIECE_DIGITS)?;
    Some((whole, number.parse().ok()?))
}

/// A description names its files by URL, but many tools do not escape the names.
#[must_use]
pub fn unescaped(reference: &str) -> String {
    percent_encoding::percent_decode_str(reference).decode_utf8_lossy().into_owned()
}

impl<'p> Package<'p> {
    /// # Errors
    /// When the archive is damaged or truncated, or has members that cannot be read where they lie.
    pub fn of_archive(file: &File, path: &'p Path) -> Outcome<Self> {
        let shown = path.display();
        let damaged = |error: io::Error| {
            let error = error.to_string();
            Failure::input(format!(
                "{shown} is damaged or truncated ({}): get a whole copy and import that",
                error.escape_debug()
            ))
        };
        let length = kind::length_of(file, path)?;
        let file = Rc::new(file.try_clone().doing(format!("open {shown}"))?);
        let mut reader = &*file;
        reader.rewind().doing(format!("read {shown}"))?;
        let mut package = Self { path, members: Vec::new(), is_terminated: false, named: None };
        let (mut archive, mut names, mut end) = (tar::Archive::new(reader), HashSet::new(), 0);
        for entry in archive.entries_with_seek().map_err(damaged)? {
            let mut entry = entry.map_err(damaged)?;
            let kind = entry.header().entry_type();
            // In a PAX archive, a sparse file is a regular member that holds only the data, perhaps after a map.
            let has_map = kind.is_file()
                && entry.pax_extensions().map_err(damaged)?.is_some_and(|mut records| {
                    records.any(|record| record.is_ok_and(|record| record.key_bytes().starts_with(b"GNU.sparse.")))
                });
            if has_map || kind.is_gnu_sparse() {
                return Err(package.refuse("has a sparse file in it"));
            }
            let start = entry.raw_file_position();
            let part = start..start.saturating_add(entry.size());
            if part.end > length {
                return Err(Failure::input(format!("{shown} is truncated: get a whole copy and import that")));
            }
            end = part.end.next_multiple_of(BLOCK_BYTES);
            if !kind.is_file() && !kind.is_contiguous() {
                continue;
            }
            let name = String::from_utf8_lossy(&entry.path_bytes()).trim_start_matches("./").to_owned();
            if !names.insert(name.clone()) {
                return Err(package.refuse(&format!("has two files named {name:?}")));
            }
            if names.len() > MAX_MEMBERS {
                return Err(package.refuse(&format!("has more than {MAX_MEMBERS} files")));
            }
            package.members.push(Member { name, file: Rc::clone(&file), part });
        }
        let mut marker = [1; 2 * BLOCK_BYTES as usize];
        package.is_terminated = file.read_exact_at(&mut marker, end).is_ok() && marker.iter().all(|byte| *byte == 0);
        Ok(package)
    }

    /// A description with its manifest, and those of `references` and their pieces that lie beside it.
    ///
    /// # Errors
    /// Without consent, or when one of them is no plain file or is in use.
    pub fn beside(
        description: Member,
        path: &'p Path,
        references: &[&str],
        beside: Beside,
        running: Running,
    ) -> Outcome<Self> {
        let manifest = path.with_extension("mf").file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_referenced = |name: &str| references.iter().any(|known| *known == name || unescaped(known) == name);
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let listing = format!("list {}", directory.display());
        let mut names = Vec::new();
        for entry in fs::read_dir(directory).doing(&listing)? {
            let name = entry.doing(&listing)?.file_name().to_string_lossy().into_owned();
            if name == manifest
                || is_referenced(&name)
                || piece_of(&name).is_some_and(|(whole, _)| is_referenced(whole))
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        let wanted: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        let named = if wanted.is_empty() {
            Vec::new()
        } else {
            beside.find(path, "describes disks in other files", &wanted)?
        };
        let mut members = vec![description];
        for (name, at) in names.into_iter().zip(&named) {
            let file = beside::open(at)?;
            in_use::check_file(&file, at, running)?;
            members.push(Member { name, part: 0..kind::length_of(&file, at)?, file: Rc::new(file) });
        }
        Ok(Self { path, members, is_terminated: true, named: Some(named) })
    }

    /// The member of this name, or else its pieces by number; nothing if there are neither.
    #[must_use]
    pub fn find(&self, name: &str) -> Vec<&Member> {
        if let Some(whole) = self.members.iter().find(|member| member.name == name) {
            return vec![whole];
        }
        let is_piece = |member: &&Member| piece_of(&member.name).is_some_and(|(whole, _)| whole == name);
        let mut pieces: Vec<&Member> = self.members.iter().filter(is_piece).collect();
        pieces.sort_by_key(|piece| &piece.name);
        pieces
    }

    /// For a package whose disks may be good. `why` completes "FILE ...".
    #[must_use]
    pub fn refuse(&self, why: &str) -> Failure {
        Failure::input(format!("{} {why}: {}", self.path.display(), self.advice()))
    }

    /// How to get at the disks without this module.
    #[must_use]
    pub fn advice(&self) -> String {
        match self.named {
            Some(_) => "import each disk's file by itself".to_owned(),
            None => format!("unpack it with `tar -xf {}` and import each disk's file", quoted(self.path)),
        }
    }
}

/// The content of members, one after another.
pub struct Joined<'m> {
    rest: &'m [&'m Member],
    /// Within the first of `rest`.
    offset: u64,
}

impl<'m> Joined<'m> {
    #[must_use]
    pub const fn new(members: &'m [&'m Member]) -> Self {
        Self { rest: members, offset: 0 }
    }
}

impl Read for Joined<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let [member, later @ ..] = self.rest {
            let left = member.length_bytes() - self.offset;
            if left > 0 {
                let length = left.min(buffer.len() as u64);
                member.file.read_exact_at(&mut buffer[..length as usize], member.part.start + self.offset)?;
                self.offset += length;
                return Ok(length as usize);
            }
            (self.rest, self.offset) = (later, 0);
        }
        Ok(0)
    }
}
