//! Disks and journals in memory are refused.
