//! Announces to the primaries of a disk's groups that its pool is full or busy with zeros (design 6.11).

use super::Machines;
use crate::data::host::Host;
use weft_proto::replication::Message;
use weft_types::FeatureLevel;

impl<H: Host> Machines<'_, H> {
    /// Every `TICK_INTERVAL`.
    pub(crate) fn announce_pool_pressure(&mut self) {
        let now = self.host.now();
        self.disks.pools.expire(now);
        let pressed = self.disks.healthy().filter_map(|(id, disk)| Some((id, disk.store.pool_pressure()?)));
        for (disk, pressure) in pressed.collect::<Vec<_>>() {
            self.disks.pools.heard(disk, pressure, now);
            if self.disks.features >= FeatureLevel::POOL_PRESSURE {
                self.tell_primaries(disk, &Message::PoolPressure(pressure));
            }
        }
    }
}
