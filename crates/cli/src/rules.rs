//! Which of the rules for safe defaults apply to each command (design 21). Every command has a row, and a test checks that.
//!
//! Must not know: how a rule is carried out.

use Rule::{Copies, Destroys, DestroysBackups, DestroysOffline, Repeats, SparesGuests, TakesSpace};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// It passes its plan to [`crate::consent::Consent`], which previews it, asks, and records an event.
    Destroys,
    /// The same in a repository, which needs no cluster. The event goes to the one that this machine has, if any.
    DestroysBackups,
    /// The same without the event, because the cluster may not run. A recovery has events of its own.
    DestroysOffline,
    /// It refuses a file that a guest uses, or that is open for writing.
    SparesGuests,
    /// It is refused if it cannot fit, and stops at the floor that stays free for guests.
    TakesSpace,
    /// Its copy is whole and of one moment, or it fails.
    Copies,
    /// Repeated, it changes only what it names, succeeds, and reports `changed`.
    Repeats,
}

const TABLE: &[(&str, &[Rule])] = &[
    ("backup extract", &[]),
    ("backup files", &[]),
    ("backup init", &[Repeats]),
    ("backup list", &[]),
    ("backup mount", &[]),
    ("backup passphrase", &[]),
    ("backup protect", &[Repeats]),
    ("backup prune", &[DestroysBackups]),
    ("backup remove", &[Destroys]),
    ("backup restore", &[TakesSpace, Copies]),
    ("backup run", &[TakesSpace, Copies]),
    ("backup schedule", &[Copies, Repeats]),
    ("backup status", &[]),
    ("backup unprotect", &[Repeats]),
    ("backup verify", &[]),
    ("backup waive", &[Repeats]),
    ("client evict", &[Destroys]),
    ("client join", &[Repeats]),
    ("client list", &[]),
    ("cluster admin", &[Repeats]),
    ("cluster backup", &[Copies]),
    ("cluster check", &[Destroys]),
    ("cluster deploy", &[]),
    ("cluster health", &[]),
    ("cluster init", &[Repeats]),
    ("cluster quarantine", &[Repeats]),
    ("cluster readdress", &[]),
    ("cluster recover", &[DestroysOffline]),
    ("cluster rotate-ca", &[Destroys]),
    ("cluster status", &[]),
    ("cluster upgrade", &[]),
    ("debug chunk", &[]),
    ("debug disk", &[]),
    ("debug journal", &[]),
    ("dev", &[]),
    ("dev kill", &[]),
    ("dev logs", &[]),
    ("dev mount", &[]),
    ("dev reset", &[DestroysOffline]),
    ("dev start", &[]),
    ("dev status", &[]),
    ("dev stop", &[]),
    ("device-service", &[]),
    ("disk add", &[Repeats]),
    ("disk drain", &[TakesSpace, Repeats]),
    ("disk list", &[]),
    ("disk move-journal", &[]),
    ("disk remove", &[Destroys, TakesSpace]),
    ("disk replace", &[Destroys, TakesSpace]),
    ("disk set", &[TakesSpace, Repeats]),
    ("doctor", &[]),
    ("events", &[]),
    ("gateway clients", &[]),
    ("gateway create", &[Repeats]),
    ("gateway delete", &[Destroys]),
    ("gateway export", &[]),
    ("gateway import", &[]),
    ("gateway list", &[]),
    ("gateway move", &[]),
    ("gateway reservations", &[Destroys]),
    ("gateway run", &[]),
    ("gateway set", &[Repeats]),
    ("gateway status", &[]),
    ("guest freeze", &[]),
    ("guest thaw", &[]),
    ("ha add", &[Repeats]),
    ("ha forget", &[]),
    ("ha hook", &[]),
    ("ha leave", &[]),
    ("ha linger", &[]),
    ("ha list", &[]),
    ("ha maintenance", &[]),
    ("ha remove", &[]),
    ("ha run", &[]),
    ("ha start", &[]),
    ("ha stop", &[]),
    ("ha sync", &[]),
    ("identity list", &[]),
    ("identity renew", &[]),
    ("identity revoke", &[Destroys]),
    ("image clone", &[]),
    ("image create", &[]),
    ("image delete", &[Destroys, SparesGuests]),
    ("image diff", &[]),
    ("image export", &[Copies]),
    ("image flatten", &[TakesSpace]),
    ("image import", &[TakesSpace, Copies]),
    ("image info", &[]),
    ("image limit", &[Repeats]),
    ("image list", &[]),
    ("image rename", &[SparesGuests]),
    ("image resize", &[Destroys, SparesGuests]),
    ("image undelete", &[]),
    ("lock list", &[]),
    ("manual", &[]),
    ("monitor", &[]),
    ("mount", &[Repeats]),
    ("node drain", &[TakesSpace, Repeats]),
    ("node info", &[]),
    ("node join", &[Repeats]),
    ("node list", &[]),
    ("node maintenance", &[Repeats]),
    ("node readmit", &[]),
    ("node remove", &[Destroys]),
    ("node run", &[]),
    ("node set", &[Repeats]),
    ("node status", &[]),
    ("replicate add", &[Copies, Repeats]),
    ("replicate promote", &[Destroys, SparesGuests]),
    ("replicate remove", &[Destroys]),
    ("replicate run", &[TakesSpace, Copies]),
    ("replicate status", &[]),
    ("salvage copy", &[Copies]),
    ("salvage list", &[]),
    ("schedule list", &[]),
    ("schedule remove", &[]),
    ("schedule run", &[TakesSpace]),
    ("schedule set", &[Repeats]),
    ("server-agent", &[]),
    ("snapshot create", &[TakesSpace]),
    ("snapshot delete", &[Destroys]),
    ("snapshot export", &[Copies]),
    ("snapshot import", &[TakesSpace, Copies]),
    ("snapshot info", &[]),
    ("snapshot list", &[]),
    ("snapshot protect", &[Repeats]),
    ("snapshot roll-back", &[Destroys, SparesGuests]),
    ("snapshot unprotect", &[Repeats]),
    ("snapshot verify", &[]),
    ("token create", &[]),
    ("token list", &[]),
    ("token revoke", &[]),
    ("top", &[]),
    ("unmount", &[]),
    ("vm clone", &[]),
    ("vm delete", &[Destroys, SparesGuests]),
    ("vm import", &[TakesSpace, Copies]),
    ("vm info", &[]),
    ("vm list", &[]),
    ("volume create", &[Repeats]),
    ("volume delete", &[Destroys]),
    ("volume digest", &[]),
    ("volume heal", &[]),
    ("volume info", &[]),
    ("volume list", &[]),
    ("volume rebalance", &[Repeats]),
    ("volume scrub", &[]),
    ("volume set", &[Destroys, TakesSpace, Repeats]),
    ("volume space", &[]),
    ("volume status", &[]),
];

/// A command as it is typed after `weft`, with its rules.
#[derive(Clone, Copy, Debug)]
pub struct Declared {
    pub name: &'static str,
    rules: &'static [Rule],
}

impl Declared {
    pub fn named(name: &str) -> Option<Self> {
        TABLE.iter().find(|(known, _)| *known == name).map(|(name, rules)| Self { name, rules })
    }

    pub fn of(matches: &clap::ArgMatches) -> Option<Self> {
        let words = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
        Self::named(&words.map(|(word, _)| word).collect::<Vec<_>>().join(" "))
    }

    pub fn has(self, rule: Rule) -> bool {
        self.rules.contains(&rule)
    }

    pub fn destroys(self) -> bool {
        [Destroys, DestroysBackups, DestroysOffline].into_iter().any(|rule| self.has(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;
    use std::collections::BTreeMap;

    /// The long options of each command that can be run.
    fn collect(command: &clap::Command, name: &str, all: &mut BTreeMap<String, Vec<String>>) {
        if !command.is_subcommand_required_set() {
            all.insert(
                name.to_owned(),
                command.get_arguments().filter_map(|it| it.get_long().map(str::to_owned)).collect(),
            );
        }
        for inner in command.get_subcommands() {
            collect(inner, format!("{name} {}", inner.get_name()).trim(), all);
        }
    }

    #[test]
    fn every_command_declares_its_rules_and_has_their_options() {
        let mut all = BTreeMap::new();
        collect(&crate::CommandLine::command(), "", &mut all);
        let unknown: Vec<_> = TABLE.iter().filter(|(name, _)| !all.contains_key(*name)).collect();
        let undeclared: Vec<_> = all.keys().filter(|name| Declared::named(name).is_none()).collect();
        assert!(
            unknown.is_empty() && undeclared.is_empty(),
            "no such command: {unknown:?}; no row in rules.rs: {undeclared:?}"
        );
        // These show a plan of their own, which destroys nothing.
        let planners = ["cluster deploy", "cluster upgrade"];
        for (name, options) in all.iter().filter(|(name, _)| !planners.contains(&name.as_str())) {
            let (declared, has) =
                (Declared::named(name).unwrap(), |option: &str| options.iter().any(|it| it == option));
            assert_eq!(declared.destroys(), has("yes") && has("dry-run"), "{name}");
            assert!(declared.has(TakesSpace) || !has("no-wait"), "{name} moves replicas");
        }
    }
}
