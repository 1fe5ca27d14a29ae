//! What libiscsi's suite does not check, and the decoders with wrong bytes.

use crate::mutants::{Mutant, plant};
use crate::reservations::{Action, Report, Reservations};
use crate::{Blocks, Command, Nexus, Refusal, Sense, Unit};
use weft_types::ErrorKind;

const WRITE: Command = Command::Write(Blocks { first: 0, count: 1 });
const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u8 = 5;

fn nexus(name: &str) -> Nexus {
    Nexus { initiator: name.to_owned(), target_port: 1 }
}

fn change(unit: &mut Unit, nexus: &Nexus, action: Action, keys: [u64; 2]) -> Result<(), Refusal> {
    let parameters = [keys[0], keys[1], 0].map(u64::to_be_bytes).concat();
    let change = unit.reservations().plan(nexus, action, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, &parameters)?;
    unit.apply(change);
    Ok(())
}

fn registered(hosts: &[Nexus]) -> Unit {
    let mut unit = Unit::new(Reservations::default());
    for (host, key) in hosts.iter().zip(1..) {
        unit.attach(host);
        assert_eq!(unit.take_attention(host), Some(Sense::POWER_ON_OR_RESET));
        change(&mut unit, host, Action::Register, [0, key]).unwrap();
    }
    unit
}

fn holds_but_for(bug: Mutant, holds: impl Fn() -> bool) {
    for planted in [Some(bug), None] {
        plant(planted);
        assert_eq!(holds(), planted.is_none(), "with {planted:?}");
    }
}

#[test]
fn preempt_and_abort_ends_the_waiting_commands_of_its_victim_only() {
    holds_but_for(Mutant::PreemptWithoutAbort, || {
        let hosts = ["a", "b", "c"].map(nexus);
        let mut unit = registered(&hosts);
        let arrival = unit.arrival();
        change(&mut unit, &hosts[0], Action::PreemptAndAbort, [1, 2]).unwrap();
        assert_eq!(unit.take_attention(&hosts[1]), Some(Sense::REGISTRATIONS_PREEMPTED));
        assert_eq!(unit.admit(&hosts[2], &WRITE, arrival), Ok(()));
        unit.admit(&hosts[1], &WRITE, arrival) == Err(Refusal::TaskAborted)
    });
}

/// The challenge of a Windows cluster: the holder defends the disk by removing the challenger's key.
#[test]
fn a_challenger_gets_the_disk_only_if_the_holder_does_not_defend_it() {
    let hosts @ [holder, challenger] = &["a", "b"].map(nexus);
    let mut unit = registered(hosts);
    change(&mut unit, holder, Action::Reserve, [1, 0]).unwrap();
    change(&mut unit, holder, Action::Preempt, [1, 2]).unwrap();
    assert_eq!(change(&mut unit, challenger, Action::Preempt, [2, 1]), Err(Refusal::ReservationConflict));
    change(&mut unit, challenger, Action::RegisterAndIgnoreKey, [0, 2]).unwrap();
    change(&mut unit, challenger, Action::Preempt, [2, 1]).unwrap();
    assert_eq!(unit.admit(holder, &WRITE, unit.arrival()), Err(Sense::REGISTRATIONS_PREEMPTED.into()));
    assert_eq!(unit.admit(holder, &WRITE, unit.arrival()), Err(Refusal::ReservationConflict));
    assert_eq!(unit.reservations().report(Report::Reservation)[8..], [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 5, 0, 0]);
}

#[test]
fn an_identifier_is_read_as_hosts_print_it() {
    let id = crate::UnitId::drawn([0xab; 16]);
    for typed in [format!("naa.{id}"), format!("3{id}"), format!("wwn-0x{id}"), format!(" {id} ").to_uppercase()] {
        assert_eq!(typed.parse(), Ok(id), "{typed}");
    }
    assert!(["naa.5000c500a1b2c3d4", "", "+"].iter().all(|typed| typed.parse::<crate::UnitId>().is_err()));
}

#[test]
fn registrations_are_bounded() {
    let hosts: Vec<Nexus> = (0..128).map(|number| nexus(&number.to_string())).collect();
    let refused = change(&mut registered(&hosts), &nexus("more"), Action::Register, [0, 999]);
    assert_eq!(refused, Err(Sense::TOO_MANY_REGISTRATIONS.into()));
}

#[test]
fn a_full_volume_has_the_sense_on_which_hypervisors_pause_their_guests() {
    holds_but_for(Mutant::NoSpaceAsIoError, || {
        let sense = Sense::of_failed_write(&ErrorKind::NoSpace).encode();
        [sense[2], sense[12], sense[13]] == [0x07, 0x27, 0x07]
    });
}

mod decoders {
    use super::{nexus, registered};
    use crate::command::{Question, unmap_list};
    use crate::opcodes::SUPPORTED;
    use crate::pages::Medium;
    use crate::reservations::{Action, Report};
    use crate::{Blocks, Command, UnitId, inquiry};
    use weft_types::fuzz::{Counting, Decoder, Outcome, run};

    #[global_allocator]
    static COUNTING: Counting = Counting;

    const MEDIUM: Medium = Medium { blocks: 1 << 20, is_read_only: false };

    fn within(blocks: Blocks) -> Outcome {
        if blocks.bytes().end <= MEDIUM.blocks * 512 {
            Outcome::Accepted
        } else {
            Outcome::Broken(format!("{blocks:?} lies outside"))
        }
    }

    fn command(bytes: &[u8]) -> Outcome {
        let port = inquiry::Port { target: "iqn.2026-12.test:a", number: 1 };
        let answer = match bytes.first_chunk().map(|cdb| Command::decode(cdb, MEDIUM.blocks)) {
            None | Some(Err(_)) => return Outcome::Refused,
            Some(Ok(
                Command::Read(blocks)
                | Command::Write(blocks)
                | Command::Verify(blocks)
                | Command::Compare(blocks)
                | Command::CompareAndWrite(blocks)
                | Command::WriteSame { blocks, .. },
            )) => return within(blocks),
            Some(Ok(Command::Ask { question: Question::Inquiry { page }, .. })) => {
                inquiry::answer(page, Some(UnitId::drawn([7; 16])), port)
            }
            Some(Ok(Command::Ask { question: Question::Mode(query), .. })) => query.answer(MEDIUM),
            Some(Ok(Command::Ask { question: Question::Opcodes(query), .. })) => query.answer(),
            Some(Ok(_)) => Ok(Vec::new()),
        };
        answer.map_or(Outcome::Refused, |_| Outcome::Accepted)
    }

    fn unmap(bytes: &[u8]) -> Outcome {
        let Ok(ranges) = unmap_list(bytes, MEDIUM.blocks) else { return Outcome::Refused };
        ranges.into_iter().map(within).find(|outcome| *outcome != Outcome::Accepted).unwrap_or(Outcome::Accepted)
    }

    /// Four bytes are one change by one of three initiators. A reservation must never outlive its last holder.
    fn reservations(bytes: &[u8]) -> Outcome {
        let hosts = ["a", "b", "c"].map(nexus);
        let mut unit = registered(&hosts);
        for step in bytes.as_chunks::<4>().0 {
            let parameters = [step[2] & 3, step[2] >> 2 & 3, 0].map(|key| u64::from(key).to_be_bytes()).concat();
            let action = Action::decode(step[1] % 7).unwrap();
            if let Ok(change) =
                unit.reservations().plan(&hosts[usize::from(step[0] % 3)], action, step[3] % 9, &parameters)
            {
                unit.apply(change);
            }
            let [reservation, status] =
                [Report::Reservation, Report::FullStatus].map(|report| unit.reservations().report(report));
            if (reservation.len() > 8) != status[8..].chunks(32).any(|registrant| registrant[12] == 1) {
                return Outcome::Broken("a reservation has no holder".to_owned());
            }
        }
        Outcome::Accepted
    }

    #[test]
    fn wrong_bytes_do_no_harm() {
        let commands = || {
            SUPPORTED
                .iter()
                .map(|command| [&command.usage[..1], &[command.usage[1] & 0x12], &[0; 14][..]].concat())
                .collect()
        };
        let lists = || vec![[&[0, 22, 0, 16][..], &[0; 11], &[8, 0, 0, 0, 8, 0, 0, 0, 0]].concat()];
        let changes = || (1..9).map(|kind| vec![0, 1, 1, kind, 1, 4, 6, kind, 1, 0, 2, 0, 2, 5, 15, kind]).collect();
        let limit_bytes = |input_bytes| (16 << 10) + 4 * input_bytes;
        let decoders = [
            Decoder { name: "scsi_command", run: command, examples: commands, limit_bytes, cost: 1 },
            Decoder { name: "scsi_unmap", run: unmap, examples: lists, limit_bytes, cost: 1 },
            Decoder { name: "scsi_reservations", run: reservations, examples: changes, limit_bytes, cost: 1 },
        ];
        run(env!("CARGO_MANIFEST_DIR"), &decoders);
    }
}
