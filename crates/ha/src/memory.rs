//! The memory that a domain takes, and what this host has free, each by page size. Huge pages serve only the guests that ask for them.

use crate::definition::child;
use crate::record::{Memory, ORDINARY_PAGES};
use roxmltree::Node;
use weft_command::units;

const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";
/// A host publishes its free memory again when it has changed by one part in so many.
const NEWS_PARTS: u64 = 32;

fn kib_in(file: &str, field: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

fn has_member(set: &str, number: u64) -> bool {
    let has = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse().is_ok_and(|first: u64| first <= number) && last.parse().is_ok_and(|last: u64| number <= last)
    };
    set.split(',').any(has)
}

/// libvirt prints all sizes in KiB, whatever unit was typed.
pub(crate) fn of_domain(domain: Node<'_, '_>) -> Memory {
    let number = |text: Option<&str>| text?.trim().parse::<u64>().ok();
    let huge = child(domain, "memoryBacking").and_then(|backing| child(backing, "hugepages"));
    let page_kib = |cell: u64| {
        let pages: Vec<_> = huge?.children().filter(Node::is_element).collect();
        if pages.is_empty() {
            return kib_in("/proc/meminfo", "Hugepagesize:");
        }
        let own = pages.iter().find(|page| page.attribute("nodeset").is_some_and(|set| has_member(set, cell)));
        number(own.or(pages.iter().find(|page| !page.has_attribute("nodeset")))?.attribute("size"))
            .filter(|kib| *kib > 4)
    };
    let (mut memory, mut left_kib) =
        (Memory::new(), number(child(domain, "memory").and_then(|it| it.text())).unwrap_or(0));
    let cells = child(domain, "cpu").and_then(|cpu| child(cpu, "numa")).into_iter().flat_map(|numa| numa.children());
    let cells = cells.filter_map(|cell| number(cell.attribute("id")).zip(number(cell.attribute("memory"))));
    for (cell, kib) in cells.chain([(0, u64::MAX)]) {
        *memory.entry(page_kib(cell).unwrap_or(ORDINARY_PAGES)).or_default() += kib.min(left_kib).div_ceil(1024);
        left_kib = left_kib.saturating_sub(kib);
    }
    memory
}

pub(crate) fn free() -> Option<Memory> {
    let pool = |entry: std::fs::DirEntry| {
        let page_kib: u64 = entry.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let count = |name: &str| std::fs::read_to_string(entry.path().join(name)).ok()?.trim().parse::<u64>().ok();
        let on_demand = count("nr_overcommit_hugepages")?.saturating_sub(count("surplus_hugepages")?);
        let pages = count("free_hugepages")?.saturating_sub(count("resv_hugepages")?).saturating_add(on_demand);
        Some((page_kib, pages.saturating_mul(page_kib) / 1024))
    };
    let pools = std::fs::read_dir(HUGE_PAGES).into_iter().flatten().flatten().filter_map(pool);
    Some(pools.chain([(ORDINARY_PAGES, kib_in("/proc/meminfo", "MemAvailable:")? / 1024)]).collect())
}

/// What a starting guest has not touched yet, and the kernel therefore still counts as free.
pub(crate) fn yet_to_take(name: &str, memory: &Memory) -> Memory {
    let status = crate::libvirt::process_of(name).map(|process| format!("/proc/{}/status", process.pid));
    let taken_mib = |page_kib: u64| {
        let field = if page_kib == ORDINARY_PAGES { "VmRSS:" } else { "HugetlbPages:" };
        status.as_ref().and_then(|status| kib_in(status, field)).unwrap_or(0) / 1024
    };
    memory.iter().map(|(page_kib, mib)| (*page_kib, mib.saturating_sub(taken_mib(*page_kib)))).collect()
}

pub(crate) fn subtract(free: &mut Memory, taken: &Memory) {
    for (page_kib, mib) in free {
        *mib = mib.saturating_sub(taken.get(page_kib).copied().unwrap_or(0));
    }
}

/// To follow the name of the host.
pub(crate) fn lack(free: &Memory, wanted: &Memory) -> Option<String> {
    let (page_kib, mib) = wanted.iter().find(|(page_kib, mib)| free.get(page_kib).unwrap_or(&0) < mib)?;
    let size = units::bytes(mib.saturating_mul(1 << 20));
    Some(match *page_kib {
        ORDINARY_PAGES => format!("has too little free memory for its {size}"),
        kib => format!("has too few free huge pages of {} for its {size}", units::bytes(kib.saturating_mul(1024))),
    })
}

/// Each report is a write to the metadata.
pub(crate) fn is_news(before: &Memory, now: &Memory) -> bool {
    now.iter().any(|(page_kib, mib)| {
        let slack_mib = if *page_kib == ORDINARY_PAGES { (mib / NEWS_PARTS).max(16) } else { 0 };
        before.get(page_kib).is_none_or(|before| before.abs_diff(*mib) > slack_mib)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::Definition;

    #[test]
    fn a_guest_on_huge_pages_is_judged_by_their_pool() {
        let of =
            |xml: &str| Definition::parse(&format!("<domain><memory>33554432</memory>{xml}</domain>")).unwrap().memory;
        let pages =
            |more: &str| format!("<memoryBacking><hugepages><page size='1048576' {more}/></hugepages></memoryBacking>");
        let free = Memory::from([(ORDINARY_PAGES, 16 << 10), (1 << 20, 240 << 10)]);
        assert_eq!(lack(&free, &of(&pages(""))), None);
        assert!(lack(&free, &of("")).unwrap().contains("too little free memory"));
        assert!(lack(&[(ORDINARY_PAGES, 256 << 10)].into(), &of(&pages(""))).unwrap().contains("huge pages"));
        let cells = "<cpu><numa><cell id='0' memory='8388608'/><cell id='1' memory='25165824'/></numa></cpu>";
        assert_eq!(of(&(pages("nodeset='1'") + cells)), [(ORDINARY_PAGES, 8 << 10), (1 << 20, 24 << 10)].into());
    }
}
