//! Flattens an image that is changed, and of which snapshots are taken, while it is copied (design 8.7).

use super::{BLOCK, Done, Image, ROOT, User, read_all};
use crate::pairs::files::observe;
use weft_client::files::Snapshots;
use weft_client::{Access, Durability, FlushScope};
use weft_history::pairs::Work;
use weft_proto::namespace::Mutation;
use weft_proto::snapshots::{NewName, SealInto};
use weft_types::{BLOCK_SIZE, ErrorKind};

impl User {
    pub(super) async fn flatten(&self, image: &mut Image) -> Done {
        let names = ["view", "flat"].map(|name| format!("{name}{}", self.session.ledger.new_value()).into_bytes());
        let flattened =
            observe(&self.session.ledger, Work::Flatten, image.inode, self.flatten_through(&names, image)).await;
        for name in names {
            self.judge(self.session.mutate(Mutation::Unlink { parent: ROOT, name }).await.map(drop));
        }
        match flattened {
            // Another client has begun one, a replica is stale, a snapshot is being read, or the image was emptied.
            Err(ErrorKind::Busy(_) | ErrorKind::Invalid(_)) => self.session.ledger.count("flattenings refused"),
            Err(ErrorKind::NotSupported) if self.session.ledger.open().taken.is_upgraded => {
                self.session.ledger.count("flattenings refused before the upgrade");
            }
            other => other?,
        }
        self.check_image(image).await
    }

    async fn flatten_through(&self, names: &[Vec<u8>; 2], image: &mut Image) -> Done {
        let (ledger, snapshots, path) = (&self.session.ledger, Snapshots(&*self.session), [image.name.clone()]);
        let [view, flat] = names.clone().map(|name| NewName { parent: ROOT, name });
        snapshots.seal(ROOT, &path, SealInto::BeginFlatten { view, flat }).await?;
        self.flush(image).await;
        let (view, flat) = (self.find(ROOT, &names[..1]).await?, self.find(ROOT, &names[1..]).await?);
        for _ in 0..ledger.below(4) {
            self.alter(image).await?;
            if ledger.chance(25) {
                let snapshot = self.take(&image.name).await?;
                self.flush(image).await;
                self.publish(&snapshot, snapshot.path.clone(), image.bytes.clone()).await?;
            }
        }
        let (from, to) = (self.open(view, Access::Read).await?, self.open(flat, Access::Write).await?);
        for (offset, block) in (0..).step_by(BLOCK as usize).zip(read_all(&from).await?.chunks(BLOCK_SIZE)) {
            if block.iter().any(|byte| *byte != 0) {
                to.write(offset, block.to_vec().into(), Durability::Volume).await?;
            }
        }
        if to.flush(FlushScope::DataAndTimes).await.is_err() {
            return Ok(());
        }
        to.close().await.and(from.close().await)?;
        snapshots.seal(ROOT, &path, SealInto::FinishFlatten { flat }).await?;
        self.flush(image).await;
        ledger.count("images flattened");
        Ok(())
    }
}
