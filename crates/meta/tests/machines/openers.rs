//! Which of a file's openers count as writers (design 15.1). `mutants` runs the scenario, with its planted bugs and without.

use super::served::session;
use super::snapshots::Shop;
use super::{Outcome, must};
use weft_meta::namespace::cached::has_no_other_writer;
use weft_proto::namespace::{Mutation, NewInode};
use weft_types::InodeNumber;

/// Another session opens a new file once for each of `writes`, before the upgrade or after it.
fn is_unshared(is_upgraded: bool, writes: &[bool]) -> bool {
    let mut shop = Shop::new();
    if is_upgraded {
        shop.w = shop.w.with_all_features();
    }
    let inode = shop.w.make(shop.admin, InodeNumber::ROOT, "base", NewInode::Regular).unwrap();
    let reader = session(&mut shop, "/mnt");
    shop.w.mutate(reader, Mutation::Open { inode, write: false, truncate: false }).unwrap();
    for write in writes {
        shop.ask(Mutation::Open { inode, write: *write, truncate: false }).unwrap();
    }
    let volume = weft_meta::read::session(&shop.w.view, reader).unwrap().unwrap().volume;
    has_no_other_writer(&shop.w.view, volume, reader, inode).unwrap()
}

pub(super) fn an_opener_counts_as_a_writer_unless_it_is_known_only_to_read() -> Outcome {
    must!(is_unshared(true, &[false, false]), "a reader counts as a writer");
    must!(!is_unshared(false, &[false]), "an opener of an earlier feature level counts as a reader");
    must!(!is_unshared(true, &[false, true]) && !is_unshared(true, &[true, false]), "a writer counts as a reader");
    Ok(())
}
