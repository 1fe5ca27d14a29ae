//! What uses the cluster during an upgrade: a guest on a mount and an iSCSI client. Both write and verify without a pause.

use super::site::PATIENCE;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use weft_tests::guest::{Console, image, kernel};
use weft_tests::machines::Machine;
use weft_tests::program::{end, has_ended};

pub struct Guest {
    qemu: Child,
    console: Console,
}

impl Guest {
    pub fn start(machine: &Machine) -> Self {
        let kernel = weft_tests::isolation::outside(kernel::prepare);
        fs::copy(kernel.image, machine.tree.join("root/vmlinuz")).unwrap();
        fs::copy(kernel.initramfs, machine.tree.join("root/initrd")).unwrap();
        image::build(&machine.tree.join("root/web.img"));
        machine.types("weft image import web.img vms/web.raw --format raw");
        let mut command = machine.command(
            "exec qemu-system-x86_64 -m 384 -display none -serial stdio -no-reboot -nic none -kernel vmlinuz -initrd initrd \
             -append 'console=ttyS0 panic=-1 quiet no_timer_check weft.mode=churn weft.mib=0 weft.seed=1' \
             -drive file=/mnt/vms/web.raw,format=raw,if=virtio,cache=none,aio=native,werror=report",
        );
        let mut qemu = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let console = Console::default();
        console.listen(qemu.stdout.take().unwrap());
        console.wait_rounds(3, 2 * PATIENCE);
        Self { qemu, console }
    }

    pub fn goes_on(&self) {
        self.console.wait_rounds(3, PATIENCE);
    }

    /// It verifies all of its files before it ends.
    pub fn finish(mut self) -> String {
        self.goes_on();
        self.qemu.stdin.as_mut().unwrap().write_all(b"stop\n").unwrap();
        assert!(has_ended(&mut self.qemu, 2 * PATIENCE), "{}", self.console.tail());
        self.console.summary()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        end(&mut self.qemu);
    }
}

/// One session of `qemu-io`, which reconnects by itself and reports each request that fails.
pub struct IscsiClient {
    stop: Arc<AtomicBool>,
    rounds: JoinHandle<String>,
}

impl IscsiClient {
    pub fn start(address: &str, service: &str) -> Self {
        const SLOTS: u64 = 61;
        let mut command = Command::new("qemu-io");
        command.args(["-f", "raw", "-t", "none", &format!("iscsi://{address}/iqn.2026-12.weft.gateway:{service}/0")]);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut orders, mut answers) =
            (client.stdin.take().unwrap(), BufReader::new(client.stdout.take().unwrap()).lines());
        let mut request = move |verb: &str, round: u64| {
            writeln!(orders, "{verb} -P {} {} 64k", round % 251, (round % SLOTS) << 20).unwrap();
            let answer = answers.next().expect("qemu-io has ended").unwrap();
            assert!(answer.contains("65536/65536 bytes at"), "{verb} of round {round}: {answer}");
            answers.next();
        };
        request("write", 0);
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let rounds = std::thread::spawn(move || {
            let (mut round, mut longest) = (0, Duration::ZERO);
            while !is_stopped.load(Ordering::Relaxed) {
                round += 1;
                let began = Instant::now();
                request("write", round);
                request("read", round.saturating_sub(SLOTS - 1));
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(50));
            }
            (round.saturating_sub(SLOTS - 1)..=round).for_each(|written| request("read", written));
            end(&mut client);
            assert!(round > SLOTS, "only {round} rounds");
            format!("rounds={round} longest_round_ms={}", longest.as_millis())
        });
        Self { stop, rounds }
    }

    pub fn finish(self) -> String {
        self.stop.store(true, Ordering::Relaxed);
        self.rounds.join().expect("the iSCSI client met an error")
    }
}
