//! One disk out of an image and the files that it names, down to the last backing file.
//!
//! Guarantees: QEMU's tools follow no name that stands in an image. Each file is opened here, where [`Beside`] allows it, and handed to them as
//! an open file; each is checked for damage. Must not know: volumes.

use crate::beside::{self, Beside};
use crate::in_use::{self, Running};
use crate::kind::{self, Disk, Format, SECTOR_BYTES};
use crate::qemu::{self, Address, DataFile, ImageInfo};
use crate::vmdk::{Descriptor, Extent, Layout, MAX_DESCRIPTOR_BYTES};
use crate::{foreign, grain_tables, qcow2};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};

/// VMware's own limit for snapshots. It also ends images that name each other.
const MAX_BACKING_FILES: usize = 32;

/// Addresses are good while this lives.
pub struct Chain {
    beside: Beside,
    running: Running,
    open_files: Vec<File>,
    backing_files: usize,
    /// What was read beside the image.
    pub named: Vec<PathBuf>,
    /// The one extent of the last backing file, if that is a raw disk from its first byte on.
    flat_extent: Option<(PathBuf, File)>,
}

/// A raw file that has the disk as it was before its snapshots.
pub struct FlatBase {
    pub path: PathBuf,
    pub file: File,
    /// The ranges that the snapshots have written or zeroed since, ascending.
    pub changed: Vec<Range<u64>>,
}

/// An image with all that it builds on.
pub struct Layer {
    pub address: Address,
    /// Ascending; everything else reads as zeros.
    pub data: Vec<Range<u64>>,
    /// What differs from the last backing file, at most.
    changed: Vec<Range<u64>>,
    info: ImageInfo,
}

/// The disk of a VMDK descriptor.
struct Described {
    address: Address,
    parent: Option<Vec<u8>>,
    /// If it has one extent, and that is sparse.
    only_extent: Option<File>,
}

/// Ascending, and up to `end`.
fn united(some: &[Range<u64>], others: &[Range<u64>], end: u64) -> Vec<Range<u64>> {
    let mut all: Vec<_> = some.iter().chain(others).map(|range| range.start..range.end.min(end)).collect();
    all.retain(|range| !range.is_empty());
    all.sort_by_key(|range| range.start);
    all.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        last.end = if touches { last.end.max(next.end) } else { last.end };
        touches
    });
    all
}

impl Chain {
    #[must_use]
    pub const fn new(beside: Beside, running: Running) -> Self {
        Self { beside, running, open_files: Vec::new(), backing_files: 0, named: Vec::new(), flat_extent: None }
    }

    /// `top` is what [`Self::open`] has returned.
    pub fn flat_base(&mut self, top: &Layer) -> Option<FlatBase> {
        self.flat_extent.take().map(|(path, file)| FlatBase { path, file, changed: top.changed.clone() })
    }

    /// # Errors
    /// One sentence when a file is missing, may not be read, or is damaged.
    pub fn open(&mut self, file: &File, path: &Path, disk: &Disk) -> Outcome<Layer> {
        let Described { mut address, parent, only_extent } = if kind::is_descriptor(file, disk, path)? {
            self.described(file, path, disk)?
        } else {
            let address = Address::of(path, &self.hand_over(file)?, kind::length_of(file, path)?, disk);
            Described { address, parent: None, only_extent: None }
        };
        if let Some(name) = kind::data_file(file, disk, path)? {
            let (data, at) = self.one_named(path, "keeps its data in another file", &name)?;
            address.set_data_file(&self.hand_over(&data)?, kind::length_of(&data, &at)?);
        }
        if self.running == Running::Copy {
            address.share();
        }
        // This is the one question for which the tool does not open a backing file.
        let info = qemu::info(&address)?;
        if info.encrypted {
            return Err(foreign::ENCRYPTED_QCOW2.refuse(path));
        }
        if disk.format == Format::Qcow2 {
            qcow2::check_length(file, &disk.part, path)?;
        }
        let Some(name) = parent.as_deref().or(info.backing_filename.as_deref().map(str::as_bytes)) else {
            return Ok(Layer { data: qemu::map(&address, &info)?.data, changed: Vec::new(), address, info });
        };
        let (below, alone) = (self.backing(path, name, &info)?, address.clone());
        address.set_backing(below.address);
        let (own, data) = if disk.format == Format::Vmdk {
            let own = self.own_ranges(path, alone, &info, only_extent)?;
            let data = united(&own, &below.data, info.virtual_size);
            (own, data)
        } else {
            qemu::map(&address, &info).map(|map| (map.own, map.data))?
        };
        if below.info.virtual_size != info.virtual_size {
            self.flat_extent = None;
        }
        Ok(Layer { data, changed: united(&own, &below.changed, info.virtual_size), address, info })
    }

    /// What a VMDK's snapshot has written or zeroed. Mapped on its parent, it would cost a system call there for each grain of the disk.
    fn own_ranges(
        &mut self,
        path: &Path,
        mut alone: Address,
        info: &ImageInfo,
        only_extent: Option<File>,
    ) -> Outcome<Vec<Range<u64>>> {
        let read = only_extent.map_or(Ok(None), |extent| grain_tables::changed(&extent)).map_err(|why| {
            Failure::input(format!(
                "the delta of {path:?} is damaged or truncated ({why}): get a whole copy and import that"
            ))
        })?;
        if let Some(ranges) = read {
            return Ok(ranges);
        }
        let empty = self.hand_over(&tempfile::tempfile().doing("make a temporary file")?)?;
        alone.set_backing(Address::of(path, &empty, 0, &Disk { format: Format::Raw, part: 0..0 }));
        Ok(qemu::map(&alone, info)?.own)
    }

    fn backing(&mut self, child: &Path, name: &[u8], info: &ImageInfo) -> Outcome<Layer> {
        let (file, path) = self.one_named(child, "builds on another image", name)?;
        let child = child.display();
        self.backing_files += 1;
        if self.backing_files > MAX_BACKING_FILES {
            return Err(Failure::input(format!(
                "{child} builds on a file of its own name, or on more than {MAX_BACKING_FILES} images: if you trust what it names, \
                 make one image of them with `qemu-img convert -O qcow2 IMAGE FLAT.qcow2`"
            )));
        }
        let part = 0..kind::length_of(&file, &path)?;
        // A guest can write the header of any format into its raw disk.
        let is_raw = info.backing_filename_format.as_deref() == Some("raw");
        let format = if is_raw { Format::Raw } else { kind::disk(&file, part.clone(), &path, None)?.format };
        if let Some(declared) = info.backing_filename_format.as_deref().filter(|name| *name != format.qemu_name()) {
            return Err(Failure::input(format!(
                "{child} builds on a {declared:?} image, but {path:?} is none or is damaged: put the right file in its place"
            )));
        }
        let below = self.open(&file, &path, &Disk { format, part })?;
        if !info.fits_on(&below.info) {
            return Err(Failure::input(format!(
                "{path:?} is not the disk of which {child} is a snapshot, or was changed since: put that one in its place"
            )));
        }
        Ok(below)
    }

    fn described(&mut self, file: &File, path: &Path, disk: &Disk) -> Outcome<Described> {
        let shown = path.display();
        let wrong = |why: &str| {
            Failure::input(format!("{shown} is not a readable vmdk ({why}): export the VM as an OVA and import that"))
        };
        let length = disk.part.end - disk.part.start;
        if length > MAX_DESCRIPTOR_BYTES {
            return Err(wrong("it has no header and is too long for a descriptor"));
        }
        let mut text = vec![0; length as usize];
        file.read_exact_at(&mut text, disk.part.start).doing(format!("read {shown}"))?;
        let descriptor = Descriptor::parse(&text).map_err(|why| wrong(&why))?;
        let names: Vec<&[u8]> = descriptor.extents.iter().filter_map(|extent| extent.name).collect();
        let mut found = self.beside.find(path, "is a vmdk whose data are in other files", &names)?.into_iter();
        let first_path = found.as_slice().first().cloned();

        // A split disk of 2 TB has a thousand files. Should the limit stay, opening them says so.
        let most = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
        let (mut places, mut files, mut disk_offset) = (Vec::new(), Vec::new(), 0u64);
        for extent in &descriptor.extents {
            let place = self.extent(extent, extent.name.and_then(|_| found.next()))?;
            files.push(DataFile { disk_offset, length_bytes: place.metadata().doing(format!("read {shown}"))?.len() });
            places.push(place);
            disk_offset = disk_offset.saturating_add(extent.sectors.saturating_mul(SECTOR_BYTES));
        }
        // `extent` has just handed it over.
        let last = self.open_files.last().map(File::try_clone).transpose().doing("keep a file of the image open")?;
        let only_extent = match (descriptor.parent, &descriptor.extents[..]) {
            (None, [Extent { layout: Layout::Flat { first_sector: 0 }, .. }]) => {
                self.flat_extent = first_path.zip(last);
                None
            }
            (_, [Extent { layout: Layout::Sparse(_), .. }]) => last,
            _ => None,
        };
        let anew = descriptor.written_anew(&places);
        let mut own = tempfile::tempfile().doing("make a temporary file")?;
        own.write_all(anew.as_bytes()).doing("write a temporary file")?;
        let address = Address::of_descriptor(path, &self.hand_over(&own)?, files);
        Ok(Described { address, parent: descriptor.parent.map(<[u8]>::to_vec), only_extent })
    }

    fn extent(&mut self, extent: &Extent<'_>, path: Option<PathBuf>) -> Outcome<PathBuf> {
        let end_from = |first: u64| first.saturating_add(extent.sectors).saturating_mul(SECTOR_BYTES);
        let Some(path) = path else {
            // QEMU knows no extent of zeros, and would leave it out.
            let hole = tempfile::tempfile().and_then(|hole| hole.set_len(end_from(0)).map(|()| hole));
            return self.hand_over(&hole.doing("make a temporary file")?);
        };
        let file = self.open_named(&path)?;
        let length = kind::length_of(&file, &path)?;
        match extent.layout {
            Layout::Flat { first_sector } if length < end_from(first_sector) => {
                return Err(Failure::input(format!("{path:?} is truncated: get a whole copy and import again")));
            }
            Layout::Flat { .. } => {}
            // An extent must not name further files.
            Layout::Sparse(_) => {
                kind::disk(&file, 0..length, &path, Some(Format::Vmdk))?;
            }
        }
        self.hand_over(&file)
    }

    fn one_named(&mut self, image: &Path, needs: &str, name: &[u8]) -> Outcome<(File, PathBuf)> {
        let path = self.beside.find(image, needs, &[name])?.remove(0);
        Ok((self.open_named(&path)?, path))
    }

    fn open_named(&mut self, path: &Path) -> Outcome<File> {
        let file = beside::open(path)?;
        in_use::check_file(&file, path, self.running)?;
        self.named.push(path.to_owned());
        Ok(file)
    }

    /// Where another program finds this very file, also one without a name.
    fn hand_over(&mut self, file: &File) -> Outcome<PathBuf> {
        let kept = file.try_clone().doing("keep a file of the image open")?;
        let at = format!("/proc/{}/fd/{}", std::process::id(), kept.as_raw_fd());
        self.open_files.push(kept);
        Ok(at.into())
    }
}
