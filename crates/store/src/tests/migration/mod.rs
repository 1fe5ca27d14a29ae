//! Disks of the earlier formats.

mod recording;
mod samples;
