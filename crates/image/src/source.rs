//! An image outside, to be read: its size, which ranges hold data, and the bytes.

use crate::appliance::{self, Appliance, ApplianceDisk};
use crate::beside::Beside;
use crate::chain::{Chain, FlatBase};
use crate::in_use::{self, Running};
use crate::kind::{self, Disk, Format, SECTOR_BYTES};
use crate::packed::{self, Unpacked};
use crate::qemu::{Serve, ServedImage};
use crate::stream::{self, RawStream};
use crate::{foreign, ovf, raw};
use rustix::fs::SeekFrom;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};

/// What the operator has specified about an image.
#[derive(Clone, Copy, Debug)]
pub struct SourceOptions {
    pub format: Option<Format>,
    pub beside: Beside,
    pub running: Running,
}

pub struct Source {
    pub size_bytes: u64,
    pub format: Format,
    /// Ascending; everything else reads as zeros.
    pub(crate) data: Vec<Range<u64>>,
    /// What is read beside the image.
    pub named_files: Vec<PathBuf>,
    /// The file of an appliance that holds this disk.
    pub member: Option<String>,
    flat_base: Option<FlatBase>,
    /// The target is a clone of the flat base, so zeros must replace what it has.
    pub(crate) is_over_base: bool,
    pub(crate) reader: Reader,
}

pub(crate) struct Opened {
    pub disks: Vec<Source>,
    /// The text of an appliance's OVF.
    pub description: Option<Vec<u8>>,
}

pub(crate) enum Reader {
    /// Its size and its data are known when it has been copied.
    Stream(Box<RawStream>),
    Raw {
        file: File,
        start: u64,
    },
    Served(Box<ServedImage>),
    Zeros,
}

/// The disks of an image: mostly one, of an appliance all.
///
/// # Errors
/// One sentence when the image is unsupported, damaged, truncated or unreadable.
pub fn open(path: &Path, options: SourceOptions) -> Outcome<Vec<Source>> {
    open_described(path, options).map(|opened| opened.disks)
}

pub(crate) fn open_described(path: &Path, options: SourceOptions) -> Outcome<Opened> {
    if let Some(opened) = stream::open(path, options)? {
        return Ok(opened);
    }
    let file = File::open(path).map_err(|e| Failure::input(format!("could not open {}: {e}", path.display())))?;
    open_file(file, path, options)
}

pub(crate) fn open_file(file: File, path: &Path, options: SourceOptions) -> Outcome<Opened> {
    let kind = file.metadata().doing(format!("read {}", path.display()))?.file_type();
    if !kind.is_file() && !kind.is_block_device() {
        return Err(Failure::input(format!("{} is neither a file nor a block device", path.display())));
    }
    let length = kind::length_of(&file, path)?;
    if length == 0 {
        return Err(Failure::input(format!("{} is empty: there is no image in it", path.display())));
    }
    in_use::check_file(&file, path, options.running)?;
    let is_declared_raw = options.format == Some(Format::Raw);
    if options.format.is_none() && (kind.is_block_device() || raw::is_named_raw(path)) {
        raw::refuse_other_format(&file, &(0..length), path)?;
    }
    let unpacked = if is_declared_raw { Unpacked::NotCompressed } else { packed::unpack(&file, &(0..length), path)? };
    let (file, name, is_compressed) = match unpacked {
        Unpacked::NotCompressed => (file, path.to_owned(), false),
        Unpacked::File(content) => (content, packed::without_ending(path), true),
        Unpacked::Foreign { program, content } => return Err(content.refuse_compressed(path, program)),
    };
    let whole = 0..kind::length_of(&file, path)?;
    if whole.is_empty() {
        return Err(Failure::input(format!(
            "{} is empty once it is unpacked: there is no image in it",
            path.display()
        )));
    }
    if options.format.is_none() && is_compressed && raw::is_named_raw(&name) {
        raw::refuse_other_format(&file, &whole, &name)?;
    }
    let may_be_described = matches!(options.format, None | Some(Format::Ova));
    if may_be_described && ovf::is_description(&kind::first_bytes(&file, &whole, foreign::HEAD_BYTES, path)?) {
        return sources_of(appliance::of_description(file, path, options.beside, options.running)?, path, options);
    }
    let disk = kind::disk(&file, whole.clone(), path, options.format)?;
    if disk.format == Format::Ova {
        let options = SourceOptions { beside: Beside::InArchive, ..options };
        return sources_of(appliance::of_archive(&file, path)?, path, options);
    }
    if disk.format == Format::Raw && !is_declared_raw {
        // The checksum of a compressed file shows that its download did not break off.
        let doubt = if is_compressed || length.is_multiple_of(SECTOR_BYTES) {
            raw::doubt(&file, &whole, &name)?
        } else {
            Some(format!(
                "has {length} bytes, which is no whole number of {SECTOR_BYTES}-byte sectors, so it may be truncated"
            ))
        };
        if let Some(doubt) = doubt {
            let (subject, first) = if is_compressed { ("the content of ", "unpack it and ") } else { ("", "") };
            return Err(Failure::input(format!(
                "{subject}{} {doubt}: get a whole copy, or {first}add `--format raw` to import it as it is",
                path.display()
            )));
        }
    }
    let mut source = Source::open(&file, path, &disk, options)?;
    let mut head = vec![0; source.size_bytes.min(raw::TABLE_BYTES) as usize];
    if source.read(0, &mut head).is_ok() && raw::has_large_sectors(&head) {
        eprintln!(
            "weft: note: the partition table of {} is for sectors of 4096 bytes: give the VM's disk that size, in libvirt with \
             <blockio logical_block_size='4096' physical_block_size='4096'/>",
            path.display()
        );
    }
    Ok(Opened { disks: vec![source], description: None })
}

fn sources_of(mut appliance: Appliance, path: &Path, options: SourceOptions) -> Outcome<Opened> {
    let mut sources = Vec::new();
    for disk in &appliance.disks {
        let mut source = match disk {
            ApplianceDisk::Stored { member, disk } => {
                Source { member: Some(member.name.clone()), ..Source::open(&member.file, path, disk, options)? }
            }
            ApplianceDisk::Empty { size_bytes } => Source::new(*size_bytes, Format::Raw, Vec::new(), Reader::Zeros),
        };
        source.named_files.append(&mut appliance.named);
        sources.push(source);
    }
    if !appliance.is_described && sources.len() > 1 {
        eprintln!(
            "weft: warning: {} does not describe its disks, so they are numbered in the order of the archive: check which one is the \
             system disk",
            path.display()
        );
    }
    Ok(Opened { disks: sources, description: appliance.description })
}

impl Source {
    const fn new(size_bytes: u64, format: Format, data: Vec<Range<u64>>, reader: Reader) -> Self {
        Self {
            size_bytes,
            format,
            data,
            named_files: Vec::new(),
            member: None,
            flat_base: None,
            is_over_base: false,
            reader,
        }
    }

    pub(crate) fn of_stream(stream: RawStream) -> Self {
        Self::new(0, Format::Raw, Vec::new(), Reader::Stream(Box::new(stream)))
    }

    /// The raw file of a VMDK that has the disk as it was before its snapshots, if it has any.
    #[must_use]
    pub fn flat_base(&self) -> Option<&Path> {
        self.flat_base.as_ref().map(|base| base.path.as_path())
    }

    /// For a target that is a clone of [`Self::flat_base`]: from now on only the changes of the snapshots are copied.
    pub fn leave_out_flat_base(&mut self) {
        if let Some(base) = self.flat_base.take() {
            (self.data, self.is_over_base) = (base.changed, true);
        }
    }

    pub(crate) fn open(file: &File, path: &Path, disk: &Disk, options: SourceOptions) -> Outcome<Self> {
        let is_plain = match disk.format {
            Format::Raw => true,
            Format::Vhd => {
                let mut head = [0; 8];
                file.read_exact_at(&mut head, disk.part.start).doing(format!("read {}", path.display()))?;
                // What is left of a fixed one without its footer is the disk.
                head != *b"conectix"
            }
            _ => false,
        };
        if is_plain { Self::open_raw(file, path, disk) } else { Self::open_by_qemu(file, path, disk, options) }
    }

    fn open_raw(file: &File, path: &Path, disk: &Disk) -> Outcome<Self> {
        let (start, size_bytes) = (disk.part.start, disk.part.end - disk.part.start);
        let found = data_ranges(file, &disk.part).doing(format!("find the holes of {}", path.display()))?;
        let data = found.into_iter().map(|range| range.start - start..range.end - start).collect();
        let file = file.try_clone().doing(format!("open {}", path.display()))?;
        Ok(Self::new(size_bytes, disk.format, data, Reader::Raw { file, start }))
    }

    fn open_by_qemu(file: &File, path: &Path, disk: &Disk, options: SourceOptions) -> Outcome<Self> {
        if disk.format == Format::Vhdx {
            crate::vhdx::refuse_unsupported(file, &disk.part, path)?;
        }
        let mut chain = Chain::new(options.beside, options.running);
        let layer = chain.open(file, path, disk)?;
        let served = ServedImage::start(&layer.address, Serve::ReadOnly)?;
        let size_bytes = served.connection.size_bytes();
        Ok(Self {
            size_bytes,
            format: disk.format,
            flat_base: chain.flat_base(&layer),
            is_over_base: false,
            data: layer.data,
            named_files: chain.named,
            member: None,
            reader: Reader::Served(Box::new(served)),
        })
    }

    /// Bytes that have to be moved.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.data.iter().map(|r| r.end - r.start).sum()
    }

    /// An estimate of the space that an import takes. A block device or a preallocated file is mostly zeros.
    ///
    /// # Errors
    /// When the image cannot be read.
    pub fn estimated_bytes(&mut self) -> Outcome<u64> {
        let mut sample = weft_backup::space::Sample::new(self.data_bytes());
        for range in self.data.clone() {
            for block in sample.blocks_in(&range) {
                let mut buffer = vec![0; (block.end - block.start) as usize];
                self.read(block.start, &mut buffer).doing(format!("read the image at byte {}", block.start))?;
                sample.count(&buffer);
            }
        }
        Ok(sample.data_bytes())
    }

    /// Fills the whole buffer from `offset`.
    ///
    /// # Errors
    /// When the image gets shorter while it is read, or its device fails.
    pub(crate) fn read(&mut self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()> {
        match &mut self.reader {
            Reader::Raw { file, start } => file.read_exact_at(buffer, *start + offset),
            Reader::Served(served) => {
                let Some(FlatBase { file, changed, .. }) = &self.flat_base else {
                    return served.connection.read(offset, buffer);
                };
                // Through a delta, QEMU would read the base in single grains.
                file.read_exact_at(buffer, offset)?;
                let (end, first) = (offset + buffer.len() as u64, changed.partition_point(|range| range.end <= offset));
                changed[first..].iter().take_while(|range| range.start < end).try_for_each(|range| {
                    let (from, to) = (range.start.max(offset), range.end.min(end));
                    served.connection.read(from, &mut buffer[(from - offset) as usize..(to - offset) as usize])
                })
            }
            Reader::Stream(_) => Err(std::io::ErrorKind::NotSeekable.into()),
            Reader::Zeros => {
                buffer.fill(0);
                Ok(())
            }
        }
    }
}

/// Runs that are not holes. A file system without SEEK_DATA gives one run, which is right too.
fn data_ranges(file: &File, part: &Range<u64>) -> rustix::io::Result<Vec<Range<u64>>> {
    let mut ranges = Vec::new();
    let mut at = part.start;
    while at < part.end {
        let start = match rustix::fs::seek(file, SeekFrom::Data(at)) {
            Ok(start) => start,
            Err(rustix::io::Errno::NXIO) => break,
            // Block devices know no holes.
            Err(rustix::io::Errno::INVAL) => {
                ranges.push(at..part.end);
                break;
            }
            Err(error) => return Err(error),
        };
        if start >= part.end {
            break;
        }
        let end = rustix::fs::seek(file, SeekFrom::Hole(start))?.min(part.end);
        ranges.push(start..end);
        at = end;
    }
    Ok(ranges)
}
