//! The examples in the manual pages of the commonest commands.

use clap::Command;

/// Each command with what follows its name in each example.
const EXAMPLES: &[(&str, &[&str])] = &[
    ("backup init", &["offsite /mnt/usb/weft --passphrase-file passphrase.txt"]),
    ("backup restore", &["offsite vms/web", "offsite vms/web --date tuesday --to vms/web-test"]),
    ("backup run", &["offsite vms/web"]),
    ("backup schedule", &["offsite 'vms/*' --every 1d --at 02:30 --keep 14d,8w,12mo"]),
    ("cluster health", &["", "--json"]),
    ("disk list", &[""]),
    ("events", &["--since yesterday --about vms/web"]),
    ("ha add", &["web --sync", "db --priority high --hosts hv1,hv2"]),
    ("image clone", &["vms/template.raw vms/web/disk.raw"]),
    (
        "image import",
        &["web.qcow2 vms/web/disk.raw", "ssh://root@esxi/vmfs/volumes/ds1/web/web-flat.vmdk vms/web/disk.raw"],
    ),
    ("image resize", &["vms/web/disk.raw --size 40GiB"]),
    ("mount", &["vms /mnt/vms"]),
    ("replicate add", &["'vms/*' --to /etc/weft-far --every 15m --keep 24h,7d"]),
    ("schedule set", &["'vms/*' --every 1h --keep 24h,7d,4w", "vms/db --every 15m"]),
    ("snapshot create", &["vms/web web-before-update"]),
    ("snapshot roll-back", &["vms web-before-update --yes"]),
    ("vm clone", &["vms/web vms/web-test --links-down"]),
    ("vm delete", &["vms/web-test --dry-run"]),
    ("vm import", &["/mnt/vms/esxi/wiki/wiki.vmx vms/wiki", "appliance.ova vms/vpn --bridge br0 --bridge dmz"]),
    ("vm list", &["", "vms --json"]),
];

fn lines(name: &str, examples: &[&str]) -> Vec<String> {
    examples.iter().map(|rest| format!("weft {name} {rest}").trim_end().to_owned()).collect()
}

pub fn added_to(root: Command) -> Command {
    EXAMPLES.iter().fold(root, |root, (name, examples)| {
        // A manual page joins lines that no empty one separates.
        let text = format!("Examples:\n\n{}", lines(name, examples).join("\n\n"));
        match name.split_once(' ') {
            Some((group, name)) => {
                root.mut_subcommand(group, |group| group.mut_subcommand(name, |it| it.after_long_help(text)))
            }
            None => root.mut_subcommand(name, |it| it.after_long_help(text)),
        }
    })
}

#[test]
fn every_example_is_accepted_as_its_command() {
    for (name, examples) in EXAMPLES {
        for line in lines(name, examples) {
            let words: Vec<_> = line.split(' ').map(|word| word.trim_matches('\'').into()).collect();
            let (_, command) = crate::parse(&words, crate::output::Audience::Program).unwrap();
            assert_eq!(command.name, *name);
        }
    }
}
