//! Scenarios: faults that belong together, most of them triggered by a step of the protocol.
//!
//! A fault at a random time seldom hits the few milliseconds in which a rule matters. Guarantees: what is drawn depends
//! on the random stream and the mix alone. Must not know: the expected outcome.

use super::mix::{Mix, SLOW_NETWORK_MS};
use super::one_of;
use crate::faults::fault::Fault;
use crate::faults::triggers::{Blow, How, Moment, Role};
use crate::world::{MS, SECOND};
use weft_store::fault::Random;

const ROLES: [Role; 3] = [Role::Primary, Role::Subject, Role::Other];
const MOMENTS: [Moment; 12] = [
    Moment::Promising,
    Moment::Resyncing,
    Moment::Copying,
    Moment::Promoted,
    Moment::Caught,
    Moment::Levelled,
    Moment::Flawed,
    Moment::Moving,
    Moment::Struck,
    Moment::Truncated,
    Moment::Flushed,
    Moment::Written,
];

/// Faults that are injected beside the random ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Theme {
    SplitWithReaders,
    EvictionDuringMerge,
    EvictionBesideDeafNode,
    PowerLossAfterFlush,
    ResyncTargetFails,
    UnevenSecondaries,
    UncleanReplicaAndCrash,
    WritesDuringResync,
    UnreportedPromotion,
    TruncationWhileAway,
    LateAppendsAfterMove,
    UnsyncedReplicaAway,
    PromiseWithoutCatchUp,
    FaultsAtAnyStep,
}

const THEMES: [Theme; 14] = [
    Theme::SplitWithReaders,
    Theme::EvictionDuringMerge,
    Theme::EvictionBesideDeafNode,
    Theme::PowerLossAfterFlush,
    Theme::ResyncTargetFails,
    Theme::UnevenSecondaries,
    Theme::UncleanReplicaAndCrash,
    Theme::WritesDuringResync,
    Theme::UnreportedPromotion,
    Theme::TruncationWhileAway,
    Theme::LateAppendsAfterMove,
    Theme::UnsyncedReplicaAway,
    Theme::PromiseWithoutCatchUp,
    Theme::FaultsAtAnyStep,
];

/// Faults that need several coincidences, and so are repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rare {
    LongResyncInterrupted,
    LongResyncTargetFull,
    PowerLossWithinWrites,
    FlushAtNewPrimary,
    PrimaryReachesOnlyReaders,
    LeaderLosesMajority,
    LonePrimaryLosesTail,
    DiskFillsBeforeCheckpoint,
}

/// Adjusts the mix, and draws faults that mostly have one theme, so that it gets many tries. Returns that theme.
pub(super) fn play_theme(random: &mut Random, mix: &mut Mix, chosen: Option<Theme>) -> (Theme, Vec<(u64, Fault)>) {
    *mix = Mix {
        threads: 2 + random.below(4) as usize,
        readers: random.below(2) as usize,
        think_ms: one_of(random, &[4, 10, 20]),
        hot_percent: one_of(random, &[0, 30, 70]),
        late_change_percent: one_of(random, &[0, 10, 40]),
        cut_percent: one_of(random, &[0, 0, 30]),
        segment_bytes: one_of(random, &[256 << 10, 128 << 10]),
        groups: 1 + random.below(3) as u16,
        faulty_ns: mix.faulty_ns.max(10 * SECOND),
        ..*mix
    };
    let drawn = one_of(random, &THEMES);
    let main = chosen.unwrap_or(drawn);
    let mut faults = Vec::new();
    let mut at = 300 * MS;
    for _ in 0..2 + random.below(4) {
        at += random.below(mix.faulty_ns / 5);
        let theme = if random.chance(75) { main } else { one_of(random, &THEMES) };
        faults.extend(faults_of(random, mix, theme).into_iter().map(|fault| (at, fault)));
    }
    (main, faults)
}

/// Executions that take several things at once, so that they are played with nothing beside them, and again and again.
pub(super) fn play_rare(random: &mut Random, mix: &mut Mix, theme: Rare) -> Vec<(u64, Fault)> {
    let blow = |after_us, how, who, to, ms| Some(Blow { after_us, how, who, to, ms });
    let ambush = |moment, blow| Fault::Ambush { moment, blows: [blow, None, None] };
    let node = 1 + random.below(mix.nodes);
    let tries = match theme {
        Rare::PowerLossWithinWrites => 12,
        Rare::LeaderLosesMajority | Rare::LonePrimaryLosesTail => 5,
        _ => 3,
    };
    let mut faults = Vec::new();
    let mut at = 300 * MS;
    for _ in 0..tries {
        let mut add = |fault| faults.push((at, fault));
        match theme {
            // A member that was away for longer than journals go back is copied to, and interrupted before the end. What
            // it lacks is not written again at once. It fits a journal: copies that cannot be committed, because another
            // member is away, fill the target's, and it is given up (docs/LIMITS.md).
            Rare::LongResyncInterrupted | Rare::LongResyncTargetFull => {
                (mix.groups, mix.segment_bytes, mix.think_ms) = (1, 256 << 10, 4);
                (mix.cold_disks, mix.disk_us) = (true, 5000);
                (mix.churn_percent, mix.churn_objects) = (60, 16);
                let slow = blow(0, How::SlowDisk, Role::Primary, Role::Other, 2000);
                let after_us = random.below(if theme == Rare::LongResyncInterrupted { 30_000 } else { 300_000 });
                let end = if theme == Rare::LongResyncInterrupted {
                    let how = one_of(random, &[How::Crash, How::PowerCut]);
                    blow(after_us, how, Role::Subject, Role::Primary, 20 + random.below(300))
                } else {
                    // Its last word is that it has no room, while blocks are being read for it.
                    blow(after_us, How::Fill, Role::Subject, Role::Primary, 3000)
                };
                add(ambush(Moment::Resyncing, slow));
                add(ambush(Moment::Copying, end));
                add(Fault::Isolate { node, heal_ms: 2500 + random.below(1000) });
            }
            // One disk loses its power in the middle of a write, again and again, also while it is opened. All records are
            // of one length, so that an old one may begin where the log ends.
            Rare::PowerLossWithinWrites => {
                (mix.segment_bytes, mix.think_ms, mix.disk_us) = (128 << 10, 4, 5000);
                (mix.writers, mix.readers, mix.reading_clients) = (mix.threads, 0, 0);
                let back_ms = 20 + random.below(200);
                let within = |operations| Fault::PowerCutWithin { node, operations, back_ms };
                match random.below(3) {
                    0 => add(Fault::Crash { node, parent: false, back_ms }),
                    1 => add(within(1 + random.below(12))),
                    _ => {
                        add(within(1 + random.below(12)));
                        faults.push((at + 700 * MS, within(4 + random.below(40))));
                    }
                }
            }
            // A new primary whose member has promised and has nothing of the epoch yet is asked to flush.
            Rare::FlushAtNewPrimary => {
                mix.groups = 1;
                let late = blow(0, How::Silence, Role::Primary, Role::Subject, 1501);
                let end = blow(random.below(50_000), How::PowerCutOfAll, Role::Primary, Role::Other, 300);
                add(ambush(Moment::Promising, late));
                add(ambush(Moment::Flushed, end));
                add(Fault::MovePrimary { choice: random.next_u64() });
            }
            // A primary that nobody but readers reach. Others write seldom, so that few blocks wait for a write that was
            // under way, and a reader that meets one of them is not held up for all of the time.
            Rare::PrimaryReachesOnlyReaders => {
                (mix.groups, mix.hot_percent, mix.think_ms) = (1, 0, 40);
                (mix.clients, mix.readers, mix.threads, mix.reading_clients) = (mix.clients.max(2), 0, 2, 1);
                add(Fault::Split { group: 0, role: Role::Primary, clients: 1, heal_ms: 6000 });
            }
            // A leader whose majority has answered it, and goes over to another before the answers arrive.
            Rare::LeaderLosesMajority => {
                (mix.slow_message_percent, mix.slow_message_ms) = (15, SLOW_NETWORK_MS);
                add(Fault::Split { group: 0, role: Role::Leader, clients: 0, heal_ms: 3500 + random.below(2000) });
                add(Fault::UnseatLeader);
            }
            // What only a primary has, and loses in part, lies behind what the next one has it write there.
            Rare::LonePrimaryLosesTail => {
                (mix.groups, mix.segment_bytes, mix.think_ms, mix.disk_us) = (1, 128 << 10, 4, 5000);
                (mix.writers, mix.readers, mix.reading_clients) = (mix.threads, 0, 0);
                let alone = blow(0, How::Alone, Role::Primary, Role::Other, 300);
                let cut = blow(1000 + random.below(20_000), How::PowerCut, Role::Primary, Role::Other, 20);
                let after_us = 300_000 + random.below(2_000_000);
                let again = blow(after_us, How::PowerCutWithin, Role::Primary, Role::Other, 1 + random.below(30));
                add(Fault::Ambush { moment: Moment::Written, blows: [alone, cut, again] });
            }
            // A disk gets full while much waits to be written to files that are not there yet.
            Rare::DiskFillsBeforeCheckpoint => {
                (mix.churn_percent, mix.churn_objects, mix.think_ms) = (80, 60, 4);
                (mix.readers, mix.reading_clients) = (0, 0);
                add(Fault::Full { node, ms: 1500 + random.below(3000) });
                let back_ms = 20 + random.below(1000);
                match random.below(3) {
                    0 => faults.push((at + random.below(1500 * MS), Fault::Crash { node, parent: true, back_ms })),
                    1 => faults.push((at + random.below(1500 * MS), Fault::PowerCut { node, back_ms })),
                    _ => {}
                }
            }
        }
        at += random.below(2 * mix.faulty_ns / (tries + 1));
    }
    faults
}

fn faults_of(random: &mut Random, mix: &mut Mix, theme: Theme) -> Vec<Fault> {
    let heal_ms = one_of(random, &[1000, 3000, 5000, 7000]) + random.below(1000);
    let ms = one_of(random, &[20, 300, 2000, 5000]) + random.below(300);
    let blow = |after_us, how, who, to, ms| Some(Blow { after_us, how, who, to, ms });
    let soon = soon_us(random);
    let ambush = |moment, blows| Fault::Ambush { moment, blows };
    // Something to copy: a whole disk, or what a member missed.
    let node = 1 + random.below(mix.nodes);
    let empty = Fault::ReplaceDisk { node, back_ms: 20 + random.below(200) };
    let away = Fault::Isolate { node, heal_ms: 3000 + random.below(2000) };
    let to_copy = if random.chance(60) { empty } else { away };
    let slow_copies = |mix: &mut Mix| {
        mix.cold_disks = true;
        mix.disk_us = 5000;
        mix.groups = 1;
        mix.writers = mix.threads.min(2) - usize::from(mix.threads == mix.readers + 1);
        ambush(Moment::Resyncing, [blow(0, How::SlowDisk, Role::Primary, Role::Other, 2000), None, None])
    };
    match theme {
        Theme::SplitWithReaders => {
            let (group, role) = (random.below(4), one_of(random, &[Role::Primary, Role::Primary, Role::Leader]));
            // Somebody reads on each side.
            mix.readers = mix.readers.max(1);
            mix.clients = mix.clients.max(2);
            let alone = random.chance(50);
            mix.reading_clients = mix.reading_clients.max(usize::from(alone));
            mix.groups = 1;
            let clients = if alone { 1 } else { (random.below(16) | 1) & !2 };
            vec![Fault::Split { group, role, clients, heal_ms }]
        }
        Theme::EvictionDuringMerge => {
            // A write waits for its old block while its session is struck off.
            mix.cold_disks = true;
            mix.disk_us = 5000;
            let slow = blow(0, How::SlowDisk, Role::Primary, Role::Other, 5000);
            let evict = blow(random.below(300_000), How::Evict, Role::Primary, Role::Other, random.below(4));
            vec![ambush(Moment::Written, [slow, evict, None])]
        }
        Theme::EvictionBesideDeafNode => {
            // Somebody has to acknowledge what a node that hears no maps cannot.
            mix.faulty_ns = mix.faulty_ns.max(20 * SECOND);
            let deaf = blow(0, How::Deafen, Role::Other, Role::Primary, 12_000);
            let evict = blow(random.below(300_000), How::Evict, Role::Primary, Role::Other, random.below(4));
            vec![ambush(Moment::Written, [deaf, evict, None])]
        }
        Theme::PowerLossAfterFlush => {
            mix.cut_percent = 30;
            let moment = one_of(random, &[Moment::Truncated, Moment::Flushed]);
            vec![ambush(moment, [blow(soon, How::PowerCutOfAll, Role::Primary, Role::Other, ms), None, None])]
        }
        Theme::ResyncTargetFails => {
            // The target's copy is interrupted.
            let how = one_of(random, &[How::Crash, How::PowerCut, How::BreakLinks, How::Pause]);
            let most = one_of(random, &[2000, 50_000]);
            let after_us = random.below(most);
            let end = blow(after_us, how, Role::Subject, Role::Primary, 20 + random.below(300));
            vec![to_copy, slow_copies(mix), ambush(Moment::Copying, [end, None, None])]
        }
        Theme::UnevenSecondaries => {
            // What one backup lacks is shown by another that leads, and dies.
            let silence = blow(0, How::Silence, Role::Primary, Role::Other, 4500);
            let crash = blow(soon, How::Crash, Role::Primary, Role::Other, 5000);
            let between = blow(0, How::Silence, Role::Subject, Role::Other, 4500);
            vec![ambush(Moment::Written, [silence, between, crash])]
        }
        Theme::UncleanReplicaAndCrash => {
            // One member is lossy for a while, another dies.
            let lossy = blow(0, How::PowerCut, Role::Subject, Role::Primary, 20);
            let silence = blow(100, How::Silence, Role::Primary, Role::Subject, 1000);
            let crash = blow(50_000 + random.below(500_000), How::Crash, Role::Other, Role::Primary, 2000);
            vec![ambush(Moment::Written, [lossy, silence, crash])]
        }
        // What is being copied is written meanwhile.
        Theme::WritesDuringResync => {
            let full = blow(0, How::Fill, Role::Subject, Role::Primary, 2500).filter(|_| random.chance(50));
            let slow = slow_copies(mix);
            vec![to_copy, ambush(Moment::Resyncing, [full, None, None]), slow]
        }
        Theme::UnreportedPromotion => {
            // The primary does not hear that a member is level, and the member does not hear from the primary.
            let moment = one_of(random, &[Moment::Promoted, Moment::Caught]);
            let deaf = blow(0, How::Deafen, Role::Primary, Role::Other, 900);
            let silence = blow(0, How::Silence, Role::Primary, Role::Subject, 901);
            let end = blow(500_000, How::Crash, Role::Primary, Role::Other, 3000).filter(|_| random.chance(50));
            // One that lost what it had not synced is caught up with at once.
            let first = if moment == Moment::Caught { Fault::PowerCut { node, back_ms: 20 } } else { to_copy };
            vec![ambush(moment, [deaf, silence, end]), first]
        }
        Theme::TruncationWhileAway => {
            // What was cut while a member was away, for longer than journals go back.
            mix.cut_percent = 30;
            mix.segment_bytes = 128 << 10;
            mix.groups = 1;
            vec![away]
        }
        Theme::LateAppendsAfterMove => {
            // What an old primary sent arrives when the new one has been promised, and has sent nothing.
            let held = blow(0, How::Silence, Role::Primary, Role::Other, 501);
            let promise = blow(0, How::Silence, Role::Other, Role::Subject, 1501);
            let going = Fault::MovePrimary { choice: random.next_u64() };
            vec![ambush(Moment::Moving, [held, promise, None]), going]
        }
        Theme::PromiseWithoutCatchUp => {
            // One that has promised is not levelled, is recognised later, and lacks again what is written then.
            let late = blow(0, How::Silence, Role::Primary, Role::Subject, 701);
            let deaf = blow(0, How::Deafen, Role::Primary, Role::Other, 900);
            let silence = blow(0, How::Silence, Role::Primary, Role::Subject, 901);
            let going = Fault::MovePrimary { choice: random.next_u64() };
            vec![ambush(Moment::Promising, [late, None, None]), ambush(Moment::Caught, [deaf, silence, None]), going]
        }
        Theme::UnsyncedReplicaAway => {
            // One that has not synced what was acknowledged is not there when another leads.
            let away = blow(0, How::Pause, Role::Other, Role::Primary, 4500);
            let crash = blow(random.below(20_000), How::Crash, Role::Primary, Role::Other, 5000);
            vec![ambush(Moment::Written, [away, crash, None])]
        }
        Theme::FaultsAtAnyStep => {
            let moment = one_of(random, &MOMENTS);
            let count = 1 + random.below(3) as usize;
            let mut blows = [None; 3];
            for blow in blows.iter_mut().take(count) {
                *blow = Some(any_blow(random));
            }
            vec![ambush(moment, blows)]
        }
    }
}

/// Between 0.1 ms and a second, each order of magnitude as often.
fn soon_us(random: &mut Random) -> u64 {
    let most = one_of(random, &[1000, 10_000, 100_000, 1_000_000]);
    100 + random.below(most)
}

fn any_blow(random: &mut Random) -> Blow {
    let all = [
        How::Crash,
        How::Crash,
        How::PowerCut,
        How::Silence,
        How::Silence,
        How::Isolate,
        How::BreakLinks,
        How::Pause,
        How::SlowDisk,
        How::Move,
    ];
    Blow {
        after_us: soon_us(random),
        how: one_of(random, &all),
        who: one_of(random, &ROLES),
        to: one_of(random, &ROLES),
        ms: one_of(random, &[20, 200, 1000, 4500]) + random.below(300),
    }
}
