//! Which files are deleted in one group only. `mutants` runs the scenario, with its planted bugs and without.

use super::snapshots::{Shop, VOLUME, resize};
use super::world::create;
use super::{Outcome, must};
use weft_meta::records::ReclaimWhat;
use weft_meta::{Command, CommandReply, read};
use weft_proto::namespace::{Mutation, NewInode};
use weft_types::{InodeNumber, RequestNumber};

/// A mount of this release asks, in a session of its own.
fn within_room(shop: &mut Shop, mutations: Vec<Mutation>) {
    let session = shop.w.session();
    for (request, mutation) in (1..).map(RequestNumber).zip(mutations) {
        let command = Command::Mutate { session, request, low_water: request, volume: VOLUME, mutation };
        let reply = shop.w.run(Command::WithinRoom(Box::new(command)));
        assert!(matches!(reply, CommandReply::Namespace(Ok(_))), "{reply:?}");
    }
}

fn asks_for_room(shop: &mut Shop, inode: InodeNumber, past_first_chunk: u64) {
    let end_bytes = u64::from(shop.w.map().volumes[0].chunk_size.bytes()) + past_first_chunk;
    let open = Mutation::Open { inode, write: true, truncate: false };
    within_room(shop, vec![open, Mutation::AcquireSizeCap { inode, end_bytes }, Mutation::Close { inode }]);
}

fn is_small_after(life: impl FnOnce(&mut Shop, InodeNumber)) -> bool {
    let mut shop = Shop::new();
    let parent = shop.find("vm").unwrap();
    within_room(&mut shop, vec![create(parent, "file", NewInode::Regular, 0o600)]);
    let inode = shop.find("vm/file").unwrap();
    asks_for_room(&mut shop, inode, 0);
    life(&mut shop, inode);
    shop.ask(resize(inode, 0)).unwrap();
    read::facts(&shop.w.view).unwrap().reclaims.iter().any(|item| matches!(item.what, ReclaimWhat::Small { .. }))
}

pub(super) fn a_file_is_small_until_something_may_lie_behind_its_first_chunk() -> Outcome {
    must!(is_small_after(|_, _| {}), "every group is asked for a file of one chunk");
    must!(!is_small_after(|shop, inode| asks_for_room(shop, inode, 1)), "a write that failed may lie in the room");
    must!(
        !is_small_after(|shop, inode| shop.ask(resize(inode, 1 << 30)).unwrap()),
        "anybody may write within the size"
    );
    must!(!is_small_after(|shop, _| shop.take("a").unwrap()), "a layer is small");
    must!(
        !is_small_after(|shop, inode| _ = shop.w.open(shop.admin, inode, true).unwrap()),
        "an earlier mount reserves without room"
    );
    Ok(())
}
