//! A real guest: Debian's cloud kernel, a busybox initramfs, an ext4 root image with the workload, QEMU without KVM.

pub mod database;
pub mod debian;
pub mod image;
pub mod kernel;
pub mod kernels;
pub mod machine;
pub mod movable;
pub mod qmp;
pub mod shell;
pub mod storage_server;
pub mod witness;

pub use machine::{Aio, Console, Machine, Workload, field};
pub use movable::{Blueprint, Move, Vm, prepare_memory};
