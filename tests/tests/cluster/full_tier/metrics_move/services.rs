//! The metrics of gateway services and of protected VMs.

use super::watch::{Watch, absent, is, within};
use super::{MIB, Subject};
use std::fs;
use std::process::{Command, Stdio};
use weft_tests::cluster::Cluster;
use weft_tests::gateways::{Gateway, Namespace, make_bridge, make_image};
use weft_tests::libvirt::{Hypervisor, MOUNT, make_networks};
use weft_tests::program::end;
use weft_tests::snapshots::Typist;

#[test]
fn metrics_follow_a_gateway_service_its_standby_and_its_client() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_bridge();
    make_image(&cluster, "a.raw", 8 << 20);
    let hosts = [11, 12].map(Namespace::on_the_bridge);
    weft.ok("gateway create nbd tool vms --address 10.9.0.100 --allow 10.9.0.0/24");
    let mut watch = Watch::start(&cluster, Subject::Gateways, &[]);
    let of = |name: &str| format!("gateway_service_{name} service=tool protocol=nbd volume=vms");
    watch.sees("no gateway", ["up", "ok", "standbys", "warnings", "clients"].map(|name| is(&of(name), 0.0)));

    let _first = Gateway::start(&cluster, "gw1", Some(&hosts[0]));
    watch.sees("a gateway", [is(&of("up"), 1.0), is(&of("ok"), 1.0), is(&of("clients"), 0.0), is("mounts", 1.0)]);

    let mut squatter = hosts[1].command("busybox").args(["httpd", "-f", "-p", "10809"]).spawn().unwrap();
    let _second = Gateway::start(&cluster, "gw2", Some(&hosts[1]));
    watch.sees("a standby whose port is taken", [is(&of("warnings"), 1.0), is(&of("standbys"), 0.0)]);
    end(&mut squatter);

    // At most ten rounds a second, each of two requests; on a busy machine far fewer.
    let rounds = ["-c", "write 0 16k", "-c", "read 0 128k", "-c", "sleep 100"].repeat(2000);
    let mut client = Command::new("qemu-io");
    client.args(["-f", "raw"]).args(rounds).arg("nbd://10.9.0.100/a.raw");
    let mut client = client.stdout(Stdio::null()).spawn().unwrap();
    watch.sees(
        "a standby, and a client",
        [
            is(&of("warnings"), 0.0),
            is(&of("standbys"), 1.0),
            is(&of("clients"), 1.0),
            within(&of("requests_per_second"), 1.0..=31.0),
            within(&of("received_bytes_per_second"), 1e3..=0.17 * MIB),
            within(&of("sent_bytes_per_second"), 8e3..=1.3 * MIB),
        ],
    );
    end(&mut client);
    assert!(watch.value(&of("sent_bytes_per_second")) > 2.0 * watch.value(&of("received_bytes_per_second")));
    watch.finish();
}

#[test]
fn metrics_follow_a_protected_vm_and_its_standby() {
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    make_networks();
    make_image(&cluster, "web.raw", 8 << 20);
    let mut hosts = [1, 2].map(|number| Hypervisor::install(&cluster, number));
    // It has nothing to boot, and runs all the same.
    let domain = format!(
        "<domain type='qemu'><name>web</name><uuid>5e1f7a52-0000-4000-8000-000000000071</uuid><memory unit='MiB'>32</memory>
         <os><type machine='pc'>hvm</type></os><devices><controller type='usb' model='none'/><memballoon model='none'/>
         <disk type='file'><driver type='raw' cache='none' error_policy='report'/><source file='{MOUNT}/web.raw'/><target dev='vda'/></disk>
         </devices></domain>"
    );
    let file = cluster.files().join("web.xml");
    fs::write(&file, domain).unwrap();
    let define = format!("virsh define {}", file.display());
    hosts[0].shell(&format!("{define}; virsh start web; weft ha add web --grace 1h"));
    let mut watch = Watch::start(&cluster, Subject::ProtectedVms, &[]);
    let states = |running, down| [is("ha_vm_running vm=web", running), is("ha_vm_down vm=web", down)];
    // The sessions of `weft ha` are no mounts.
    watch.sees("a running VM", states(1.0, 0.0).into_iter().chain([is("ha_vm_standbys", 0.0), is("mounts", 3.0)]));

    hosts[1].shell(&define);
    watch.sees("a second definition", [is("ha_vm_standbys vm=web volume=vms", 1.0)]);
    hosts[0].shell("kill $(cat /run/libvirtd.pid)");
    watch.sees("a host without libvirt", [is("ha_vm_running vm=web", 0.0), absent("ha_vm_down")]);
    hosts[0].power_off();
    watch.sees("the host's death", states(0.0, 1.0));
    watch.finish();
}
