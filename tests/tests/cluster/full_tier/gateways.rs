//! NBD, iSCSI and NFS under a guest. The ignored tests are the long forms: `cargo xtask test --long gateways::failover`.

mod failover;
mod guest;
mod luns;
mod multipath;
mod nfs_clients;
mod speed;
mod standbys;
