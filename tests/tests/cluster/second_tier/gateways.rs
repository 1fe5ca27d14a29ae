//! `weft gateway`, and NBD and iSCSI judged by programs that others wrote.

mod commands;
mod libiscsi;
mod nbd;
