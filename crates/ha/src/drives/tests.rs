//! What a standby makes of the disks that a guest on another host has.

use super::rewritten;
use crate::definition::Definition;
use crate::layout::{ChainEnd, Layout};
use crate::model::{mount_at, must};

/// The files are below `/mnt` unless their paths are absolute, and the last one is raw.
pub fn disk(device: &str, files: &[&str], more: &str) -> String {
    let format = |at: usize| if at + 1 == files.len() { "raw" } else { "qcow2" };
    let source = |at: usize| format!("<source file='{}'/>", std::path::Path::new("/mnt").join(files[at]).display());
    let chain = (1..files.len()).rfold("<backingStore/>".to_owned(), |below, at| {
        format!("<backingStore type='file'><format type='{}'/>{}{below}</backingStore>", format(at), source(at))
    });
    let (format, source) = (format(0), source(0));
    format!(
        "<disk type='file' device='disk'><driver name='qemu' type='{format}' cache='none'/>{source}{chain}<target dev='{device}' bus='virtio'/>{more}</disk>"
    )
}

pub fn domain(disks: &[String]) -> String {
    format!("<domain><name>web</name><devices>{}<interface type='user'/></devices></domain>", disks.concat())
}

fn layout_of(xml: &str) -> Layout {
    let mounts = [mount_at("/mnt")];
    Definition::parse(xml).unwrap().layout(&mounts[0], &mounts)
}

fn follow(own: &str, layout: &Layout) -> Result<String, String> {
    let mounts = [mount_at("/mnt")];
    rewritten(own, layout, &mounts[0], &mounts)
}

#[test]
fn a_standby_follows_from_any_state_of_the_disks_to_any_other_and_keeps_its_settings() {
    let tuned = |files: &[&str]| disk("vda", files, "<iotune><total_iops_sec>9</total_iops_sec></iotune>");
    let extra = disk("vdb", &["it&apos;s &amp; &lt;x>"], "<serial>data-1</serial>");
    let states = [
        domain(&[tuned(&["a"])]),
        domain(&[tuned(&["copy"])]),
        domain(&[tuned(&["night", "a"])]),
        domain(&[tuned(&["night", "noon", "a"])]),
        domain(&[tuned(&["a"]), extra]),
    ];
    for own in &states {
        for live in &states {
            assert_eq!(follow(own, &layout_of(live)).as_ref(), Ok(live));
            assert_eq!(layout_of(own).conforms_to(&layout_of(live)), own == live);
            let [own, live] = [own, live].map(|xml| Definition::parse(xml).unwrap().digest);
            assert!(own.differences(&live).is_empty());
        }
    }
}

#[test]
fn a_backing_file_outside_the_volume_comes_only_from_the_standbys_own_definition() {
    let live = layout_of(&domain(&[disk("vda", &["night", "a", "/srv/theirs"], "")]));
    let followed = follow(&domain(&[disk("vda", &["a", "/srv/ours"], "")]), &live);
    assert_eq!(followed, Ok(domain(&[disk("vda", &["night", "a", "/srv/ours"], "")])));
    for own in [disk("vda", &["other", "/srv/ours"], ""), disk("vda", &["a", "base"], ""), disk("vdb", &["b"], "")] {
        assert!(follow(&domain(&[own]), &live).unwrap_err().contains("outside the volume"));
    }
}

pub fn a_description_from_the_volume_names_nothing_of_the_host() -> Result<(), String> {
    let own = domain(&[disk("vda", &["a"], "")]);
    let live = layout_of(&domain(&[disk("vda", &["a"], ""), disk("vdb", &["top", "base"], "")]));
    must(follow(&own, &live).is_ok(), "a plain disk is attached")?;
    let forgeries: [fn(&mut crate::layout::Drive); 8] = [
        |drive| drive.top.path = "/etc/shadow".into(),
        |drive| drive.bases[0].path = "x/../../etc/shadow".into(),
        |drive| drive.top.path = String::new(),
        |drive| drive.top.format = "vmdk".into(),
        |drive| drive.device = "vdb'/><x y='".into(),
        |drive| drop(drive.settings.insert("cache".into(), "'/><x y='".into())),
        |drive| drop(drive.settings.insert("name".into(), "other".into())),
        |drive| drive.end = ChainEnd::Open,
    ];
    forgeries.iter().try_for_each(|forge| {
        let mut forged = live.clone();
        forge(&mut forged.0[1]);
        must(follow(&own, &forged).is_err(), &format!("{forged:?} is followed"))
    })
}
