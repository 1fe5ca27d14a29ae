//! Where the VMs of a dead host go when they all need memory at once, and in which order they start (design 14.4). Pure.
//!
//! Agents and listings compute the same from the same records, so a VM that is shown with a standby is one that gets its memory.

use crate::memory;
use crate::mutants::{Mutant, planted};
use crate::record::{Lives, Memory, Vm, Wanted};
use crate::standbys;
use crate::store::Records;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A host that has a VM's partner lets so many turns pass, in which another host may boot. Then the VM matters more than the rule.
const TURNS_FOR_APART: u32 = 24;

/// The memory that is planned on each host, for the failure of each host. `None` stands for the VMs that are down now.
/// It is carried from one volume to the next.
#[derive(Clone, Default, Debug)]
pub struct Planned(BTreeMap<(Option<String>, String), Vec<Memory>>);

#[derive(Default, Debug)]
pub struct Line {
    /// Each with the turns that it waits, the first in line first.
    pub hosts: Vec<(String, u32)>,
    /// These could start the VM alone, but not after the others.
    pub crowded: Vec<String>,
}

/// By priority, and the larger first.
#[must_use]
pub fn in_order(vms: &BTreeMap<String, Vm>) -> Vec<(&String, &Vm)> {
    let mut all: Vec<_> = vms.iter().collect();
    all.sort_by_key(|(_, vm)| (vm.settings.priority, Reverse(vm.footprint.memory.values().max())));
    all
}

pub fn partners<'r>(name: &'r str, vms: &'r BTreeMap<String, Vm>) -> impl Iterator<Item = (&'r String, &'r Vm)> {
    let own = vms.get(name).map_or(&[][..], |vm| &vm.settings.apart);
    vms.iter().filter(move |(other, vm)| own.contains(other) || vm.settings.apart.iter().any(|it| it == name))
}

#[must_use]
pub fn runs_on<'v>(vm: &'v Vm, lives: &Lives) -> Option<&'v str> {
    vm.owner().filter(|owner| lives.is_alive(owner.session)).map(|owner| owner.host.as_str())
}

/// By VM.
pub fn lines(records: &Records, lives: &Lives, planned: &mut Planned) -> BTreeMap<String, Line> {
    let mut lines = BTreeMap::<String, Line>::new();
    let is_wanted = |vm: &Vm| vm.wanted == Wanted::Running && !vm.is_given_up();
    for (name, vm) in in_order(&records.vms) {
        let failed = runs_on(vm, lives);
        let key = |host: &str| (failed.map(str::to_owned), host.to_owned());
        let fits = |host: &&str| {
            let free = records.hosts.get(*host).and_then(|host| host.free_memory.clone());
            let Some((mut free, others)) = free.zip(planned.0.get(&key(host))) else { return true };
            others.iter().for_each(|taken| memory::subtract(&mut free, taken));
            memory::lack(&free, &vm.footprint.memory).is_none() || planted(Mutant::MemoryForEachAlone)
        };
        let others =
            standbys::in_line(name, vm, &records.hosts, lives).into_iter().filter(|host| Some(*host) != failed);
        let (mut able, crowded): (Vec<&str>, Vec<&str>) = others.partition(fits);
        let place_of = |(partner, vm): (&String, &Vm)| match runs_on(vm, lives) {
            host if host == failed => Some(lines.get(partner).filter(|_| is_wanted(vm))?.hosts.first()?.0.clone()),
            host => host.map(str::to_owned),
        };
        let shunned: Vec<String> = partners(name, &records.vms).filter_map(place_of).collect();
        let is_shunned = |host: &str| shunned.iter().any(|it| it == host) && !planted(Mutant::StartBesidePartner);
        able.sort_by_key(|host| is_shunned(host));
        if let Some(first) = able.first().filter(|_| is_wanted(vm)) {
            planned.0.entry(key(first)).or_default().push(vm.footprint.memory.clone());
        }
        let with_turn =
            |(host, turn): (&str, u32)| (host.to_owned(), turn + u32::from(is_shunned(host)) * TURNS_FOR_APART);
        let hosts = able.into_iter().zip(0..).map(with_turn).collect();
        lines.insert(name.clone(), Line { hosts, crowded: crowded.into_iter().map(str::to_owned).collect() });
    }
    lines
}

/// Whether a VM of a higher priority is being started, or is about to be.
#[must_use]
pub fn has_to_yield(vm: &Vm, records: &Records, lives: &Lives, lines: &BTreeMap<String, Line>) -> bool {
    let is_coming = |name: &String, other: &Vm| match runs_on(other, lives) {
        Some(_) => !other.has_started(),
        None => !other.is_given_up() && lines.get(name).is_some_and(|line| !line.hosts.is_empty()),
    };
    records.vms.iter().any(|(name, other)| {
        other.settings.priority < vm.settings.priority && other.wanted == Wanted::Running && is_coming(name, other)
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::must;
    use crate::record::{Holder, Host, ORDINARY_PAGES, Priority};
    use weft_proto::control::SessionLife;
    use weft_types::SessionId;

    const VMS: [&str; 3] = ["a", "b", "c"];

    /// Three VMs of 4 GiB run on hv1. The two other hosts have so much free.
    fn site(free_mib: u64) -> Records {
        let (mut records, mut vm) = (Records::default(), Vm::new(Vec::new()));
        vm.footprint.memory.insert(ORDINARY_PAGES, 4096);
        for number in 1..=3 {
            let (vms, free_memory) =
                (VMS.map(|name| (name.to_owned(), None)).into(), Some([(ORDINARY_PAGES, free_mib)].into()));
            records
                .hosts
                .insert(format!("hv{number}"), Host { agent: SessionId(number), vms, free_memory, ..Host::default() });
            vm.settings.hosts.push(format!("hv{number}"));
        }
        records.vms = VMS
            .map(|name| (name.to_owned(), vm.claimed_by(&Holder { host: "hv1".into(), session: SessionId(1) })))
            .into();
        records
    }

    fn alive(hosts: &[u64]) -> Lives {
        Lives::new(hosts.iter().map(|host| SessionLife {
            session: SessionId(*host),
            struck: false,
            silent_ms: None,
            restarts: None,
        }))
    }

    fn firsts(records: &Records, hosts: &[u64]) -> Vec<String> {
        let first = |line: Line| line.hosts.first().map(|(host, turn)| format!("{host}+{turn}")).unwrap_or_default();
        lines(records, &alive(hosts), &mut Planned::default()).into_values().map(first).collect()
    }

    pub fn memory_goes_by_priority_as_it_was_shown() -> Result<(), String> {
        let mut records = site(6000);
        records.vms.entry("c".into()).and_modify(|vm| vm.settings.priority = Priority::High);
        must(firsts(&records, &[1, 2, 3]) == ["hv3+0", "", "hv2+0"], "one VM has no standby")?;
        must(firsts(&records, &[2, 3]) == firsts(&records, &[1, 2, 3]), "the failover is as it was shown")?;
        let yields = |name: &str, hosts: &[u64]| {
            has_to_yield(
                &records.vms[name],
                &records,
                &alive(hosts),
                &lines(&records, &alive(hosts), &mut Planned::default()),
            )
        };
        must(yields("a", &[2]) && !yields("c", &[2]) && !yields("a", &[]), "only a VM that can start is waited for")
    }

    pub fn partners_share_a_host_only_as_a_last_resort() -> Result<(), String> {
        let mut records = site(60_000);
        records.vms.entry("a".into()).and_modify(|vm| vm.settings.apart.push("b".into()));
        must(firsts(&records, &[2, 3]) == ["hv2+0", "hv3+0", "hv2+0"], "they are spread")?;
        must(firsts(&records, &[2]) == ["hv2+0", "hv2+24", "hv2+0"], "the only host waits for another")
    }
}
