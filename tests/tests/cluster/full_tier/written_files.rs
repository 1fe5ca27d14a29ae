//! The format and mode of each file that a command writes.
