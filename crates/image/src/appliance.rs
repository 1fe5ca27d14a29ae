//! The disks of an appliance (OVA or OVF), as its description has them and after the checksums of its manifest were verified. In an
//! archive without a description, the disks are the members that are certainly disks.

use crate::beside::Beside;
use crate::in_use::Running;
use crate::kind::{self, Disk, Format, SECTOR_BYTES};
use crate::ovf::{self, DescribedDisk, DescribedFile};
use crate::package::{self, Joined, Member, Package};
use crate::packed::{self, Unpacked};
use crate::{copy, foreign, manifest, raw};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use weft_command::{Failure, Outcome, While};

/// More than a machine has; an archive with more is something else.
const MAX_DISKS: usize = 64;
/// Without a description, an archive with more files is taken for a directory tree, such as that of a container.
const MAX_UNDESCRIBED_MEMBERS: usize = 256;
/// Of a description or a manifest.
const MAX_TEXT_BYTES: u64 = 16 << 20;
/// A raw disk has no mark. What is smaller than this, or has one of these endings, is something else that appliances bring.
const SMALLEST_RAW_BYTES: u64 = 1 << 20;
const NO_DISKS: [&str; 9] = [".ovf", ".mf", ".cert", ".nvram", ".fd", ".dat", ".iso", ".flp", ".log"];
const RAW_DISKS: [&str; 2] = [".raw", ".img"];

pub struct Appliance {
    pub disks: Vec<ApplianceDisk>,
    /// What was read beside the description.
    pub named: Vec<PathBuf>,
    /// `false`: the order of the disks is only that of the archive.
    pub is_described: bool,
    /// The text of its OVF.
    pub description: Option<Vec<u8>>,
}

pub enum ApplianceDisk {
    Stored { member: Member, disk: Disk },
    Empty { size_bytes: u64 },
}

/// # Errors
/// One sentence when it has no disk, is damaged or truncated, or cannot be followed.
pub fn of_archive(file: &File, path: &Path) -> Outcome<Appliance> {
    read(Package::of_archive(file, path)?)
}

/// `file` is a description, with its disks beside it.
///
/// # Errors
/// As for an archive, and without consent to read the other files.
pub fn of_description(file: File, path: &Path, beside: Beside, running: Running) -> Outcome<Appliance> {
    let name = path.with_extension("ovf").file_name().unwrap_or_default().to_string_lossy().into_owned();
    let description = Member { name, part: 0..kind::length_of(&file, path)?, file: Rc::new(file) };
    let disks = ovf::disks(&text_of(&description, path)?)
        .and_then(|disks| if disks.is_empty() { Err("it lists no disk".to_owned()) } else { Ok(disks) })
        .map_err(|why| {
            Failure::input(format!(
                "{} cannot be followed, because {why}: import each disk's file by itself",
                path.display()
            ))
        })?;
    let references: Vec<&str> = disks.iter().filter_map(|disk| Some(disk.file.as_ref()?.name.as_str())).collect();
    read(Package::beside(description, path, &references, beside, running)?)
}

fn read(package: Package<'_>) -> Outcome<Appliance> {
    let descriptions: Vec<&Member> = package.members.iter().filter(|member| member.ends_with(".ovf")).collect();
    let (described, directory) = match descriptions[..] {
        [] => (Vec::new(), ""),
        [description] => {
            let disks = ovf::disks(&text_of(description, package.path)?)
                .map_err(|why| package.refuse(&format!("has a description that cannot be followed, because {why}")))?;
            (disks, directory_of(description))
        }
        _ => return Err(package.refuse("has several descriptions (.ovf)")),
    };
    let is_described = !described.is_empty();
    if described.len() > MAX_DISKS {
        return Err(package.refuse(&format!("has more than {MAX_DISKS} disks")));
    }
    for manifest in package.members.iter().filter(|member| member.ends_with(".mf")) {
        verify(&package, manifest, is_described)?;
    }
    let disks = if is_described {
        described.iter().map(|disk| described_disk(&package, directory, disk)).collect::<Outcome<_>>()?
    } else {
        undescribed_disks(&package)?
    };
    let description = descriptions.first().map(|member| text_of(member, package.path)).transpose()?;
    Ok(Appliance { disks, named: package.named.unwrap_or_default(), is_described, description })
}

/// With its final slash. The names in a description or manifest are relative to it.
fn directory_of(member: &Member) -> &str {
    member.name.rfind('/').map_or("", |slash| &member.name[..=slash])
}

fn text_of(member: &Member, path: &Path) -> Outcome<Vec<u8>> {
    if member.length_bytes() > MAX_TEXT_BYTES {
        let (name, shown) = (&member.name, path.display());
        return Err(Failure::input(format!(
            "{name:?} of {shown} is too long for a description or manifest: get a whole copy and import that"
        )));
    }
    kind::first_bytes(&member.file, &member.part, MAX_TEXT_BYTES, path)
}

fn incomplete(package: &Package<'_>, why: &str) -> Failure {
    Failure::input(format!("{} is incomplete, because {why}: get a whole copy and import that", package.path.display()))
}

fn verify(package: &Package<'_>, manifest: &Member, is_described: bool) -> Outcome {
    let shown = package.path.display();
    let checksums = manifest::parse(&text_of(manifest, package.path)?)
        .map_err(|why| package.refuse(&format!("has a manifest whose {why}")))?;
    for checksum in checksums {
        let name = format!("{}{}", directory_of(manifest), checksum.name);
        let members = package.find(&name);
        if members.is_empty() {
            // A description tells which files the disks need, but not how many pieces they have.
            if is_described && package::piece_of(&name).is_none() {
                continue;
            }
            return Err(incomplete(package, &format!("it lacks {name:?}, which its manifest lists")));
        }
        let bar =
            copy::progress(members.iter().map(|member| member.length_bytes()).sum(), &format!("verifying {name:?}"));
        let matches = checksum.matches(bar.wrap_read(Joined::new(&members)));
        bar.finish_and_clear();
        if !matches.doing(format!("read {shown}"))? {
            return Err(Failure::input(format!(
                "{shown} is damaged, because {name:?} does not match the checksum in its manifest: get a whole copy and import that \
                 (or, if you changed that file yourself, {})",
                package.advice()
            )));
        }
    }
    Ok(())
}

fn described_disk(package: &Package<'_>, directory: &str, described: &DescribedDisk) -> Outcome<ApplianceDisk> {
    let Some(file) = &described.file else {
        let size_bytes = described.capacity_bytes.unwrap_or_default();
        return Ok(ApplianceDisk::Empty { size_bytes });
    };
    let stored = whole_file(package, directory, file)?;
    let is_short = file.size_bytes.is_some_and(|size| stored.length_bytes() < size);
    let (member, disk) = open_member(package, stored)?;
    // Other formats show by themselves that they are truncated, and their sizes in descriptions are often estimates.
    if disk.format == Format::Raw {
        if is_short || described.capacity_bytes.is_some_and(|capacity| member.length_bytes() < capacity) {
            return Err(
                package.refuse(&format!("has a disk {:?} that is shorter than its description says", member.name))
            );
        }
        check_raw(package, &member)?;
    }
    Ok(ApplianceDisk::Stored { member, disk })
}

/// Pieces are joined in a temporary file.
fn whole_file(package: &Package<'_>, directory: &str, file: &DescribedFile) -> Outcome<Member> {
    let reference = file.name.trim_start_matches("./");
    let mut name = format!("{directory}{reference}");
    if package.find(&name).is_empty() {
        name = format!("{directory}{}", package::unescaped(reference));
    }
    let pieces = package.find(&name);
    let last = match pieces[..] {
        [] => return Err(incomplete(package, &format!("it lacks {name:?}, which its description lists"))),
        [whole] if whole.name == name => return Ok(whole.clone()),
        [.., last] => last,
    };
    let length: u64 = pieces.iter().map(|piece| piece.length_bytes()).sum();
    let are_consecutive = pieces.iter().enumerate().all(|(number, piece)| {
        let is_full = piece.name == last.name || file.chunk_bytes.is_none_or(|bytes| bytes == piece.length_bytes());
        is_full && package::piece_of(&piece.name) == Some((&name, number))
    });
    if !are_consecutive || !file.size_bytes.map_or(package.is_terminated, |size| size == length) {
        return Err(incomplete(package, &format!("a piece of {name:?} is missing or has the wrong size")));
    }
    let joined = packed::write_out(&mut Joined::new(&pieces), package.path)?;
    Ok(Member { name, file: Rc::new(joined), part: 0..length })
}

/// The member without its compression, and the disk that it is.
fn open_member(package: &Package<'_>, member: Member) -> Outcome<(Member, Disk)> {
    let refuse = |name: &str, what: &str| package.refuse(&format!("has a file {name:?} that is {what}"));
    let member = match packed::unpack(&member.file, &member.part, package.path)? {
        Unpacked::NotCompressed => member,
        Unpacked::Foreign { content, .. } => return Err(refuse(&member.name, content.what)),
        Unpacked::File(file) => {
            let name = packed::without_ending(Path::new(&member.name)).to_string_lossy().into_owned();
            Member { name, part: 0..kind::length_of(&file, package.path)?, file: Rc::new(file) }
        }
    };
    let head = kind::first_bytes(&member.file, &member.part, foreign::HEAD_BYTES, package.path)?;
    if let Some(foreign) = foreign::recognise(&head) {
        return Err(refuse(&member.name, foreign.what));
    }
    let disk = kind::disk(&member.file, member.part.clone(), package.path, None)?;
    if disk.format == Format::Ova {
        return Err(refuse(&member.name, "another archive"));
    }
    Ok((member, disk))
}

fn check_raw(package: &Package<'_>, member: &Member) -> Outcome {
    let doubt = match member.length_bytes() {
        0 => Some("is empty".to_owned()),
        length if !length.is_multiple_of(SECTOR_BYTES) => Some("is no whole number of sectors".to_owned()),
        _ => raw::doubt(&member.file, &member.part, Path::new(&member.name))?,
    };
    doubt.map_or(Ok(()), |doubt| Err(package.refuse(&format!("has a file {:?} that {doubt}", member.name))))
}

fn undescribed_disks(package: &Package<'_>) -> Outcome<Vec<ApplianceDisk>> {
    if !package.is_terminated {
        return Err(incomplete(package, "the archive has no end marker"));
    }
    if package.members.len() > MAX_UNDESCRIBED_MEMBERS {
        return Err(package.refuse("is an archive of many files, not of a VM's disks"));
    }
    let mut disks = Vec::new();
    for member in &package.members {
        if NO_DISKS.iter().any(|ending| member.ends_with(ending) || member.ends_with(&format!("{ending}.gz"))) {
            continue;
        }
        let (member, disk) = open_member(package, member.clone())?;
        if disk.format == Format::Raw {
            if member.length_bytes() < SMALLEST_RAW_BYTES && !raw::is_misnamed(Path::new(&member.name)) {
                continue;
            }
            check_raw(package, &member)?;
            let head = kind::first_bytes(&member.file, &member.part, SECTOR_BYTES, package.path)?;
            if !raw::has_boot_sector(&head) && !RAW_DISKS.iter().any(|ending| member.ends_with(ending)) {
                return Err(
                    package.refuse(&format!("has no description that says whether {:?} is a disk", member.name))
                );
            }
        }
        disks.push(ApplianceDisk::Stored { member, disk });
        if disks.len() > MAX_DISKS {
            return Err(package.refuse(&format!("has more than {MAX_DISKS} disks")));
        }
    }
    if disks.is_empty() {
        return Err(Failure::input(format!(
            "{} is a tar archive without a disk that could be read: {} (or, if the archive itself is the disk, add `--format raw`)",
            package.path.display(),
            package.advice()
        )));
    }
    Ok(disks)
}
