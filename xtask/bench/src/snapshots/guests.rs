//! A hundred clones of one template, each under a QEMU of its own, beside the same guests on local files.
//!
//! A guest is one boot sector that writes to its disk. The boot of a whole system would measure the processors, and not the storage.

use super::peers::typed;
use super::{Bench, Outcome};
use crate::runs::Summary;
use crate::scratch::Scratch;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

const GUESTS: usize = 100;
const AT_A_TIME: usize = 8;
const SECTOR_BYTES: usize = 512;
/// The machine that costs least to emulate. A guest that finds nothing to boot ends.
const QEMU: &str = "qemu-system-x86_64 -accel tcg,tb-size=8 -machine isapc -m 4 -nodefaults -display none \
                    -no-reboot -boot order=c,reboot-timeout=0 -debugcon stdio -drive if=ide,format=raw,cache=none,aio=io_uring,file=";
const PROGRAM: [&[u8]; 7] = [
    &[0xb8, 0x01, 0x03], // mov ax: write one sector
    &[0xbb, 0x00, 0x7c], // mov bx: this one
    &[0xb9, 0x02, 0x00], // mov cx: as the second
    &[0xb6, 0x00],       // mov dh: of head 0
    &[0xcd, 0x13],       // int 13h: by the BIOS
    &[0xe6, 0xe9],       // out: a byte to the console
    &[0xfa, 0xf4],       // cli, hlt
];

fn boot_sector() -> Vec<u8> {
    let mut sector = PROGRAM.concat();
    sector.resize(SECTOR_BYTES - 2, 0);
    sector.extend([0x55, 0xaa]);
    sector
}

pub fn start_clones(bench: &Bench<'_>) -> Outcome {
    File::options().write(true).open(bench.path("image"))?.write_all_at(&boot_sector(), 0)?;
    bench.weft("snapshot create vms/image template")?;
    let (ours, local) = (bench.path("guests"), bench.directory.join("guests"));
    let names: Vec<String> = (0..GUESTS).map(|number| number.to_string()).collect();
    let clone = || {
        bench
            .weft(&format!("image clone vms/.snapshots/template/image vms/guests/{}", names.join(" vms/guests/")))
            .map(drop)
    };
    let copy = |name: &String| -> Outcome {
        fs::write(local.join(name), boot_sector())?;
        Ok(File::options().write(true).open(local.join(name))?.set_len(1 << 30)?)
    };
    let all = (0..bench.runs)
        .map(|_| Ok([start_all(&ours, clone)?, start_all(&local, || names.iter().try_for_each(copy))?]))
        .collect::<Outcome<Vec<_>>>()?;
    let [ours, local] = [0, 1].map(|side| Summary::of(all.iter().map(|run| run[side])).median);
    println!(
        "\n{GUESTS} clones are made, and their guests have booted and written, in {ours:.1} s; on local files in {local:.1} s"
    );
    Ok(())
}

/// Seconds until all of them run.
fn start_all(directory: &Path, make_disks: impl Fn() -> Outcome) -> Outcome<f64> {
    let running = Mutex::new(Scratch::new(directory)?);
    let start = |number: usize| -> Outcome {
        let mut guest =
            typed(directory, &format!("{QEMU}{number}")).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut console = guest.stdout.take().ok_or("a guest has no console")?;
        running.lock().unwrap_or_else(PoisonError::into_inner).keep(guest);
        Ok(console.read_exact(&mut [0]).map_err(|_| format!("guest {number} did not boot"))?)
    };
    let began = Instant::now();
    make_disks()?;
    std::thread::scope(|scope| {
        let lanes: [_; AT_A_TIME] =
            std::array::from_fn(|lane| scope.spawn(move || (lane..GUESTS).step_by(AT_A_TIME).try_for_each(start)));
        lanes.into_iter().try_for_each(|lane| lane.join().map_err(|_| "a thread panicked")?)
    })?;
    let seconds = began.elapsed().as_secs_f64();
    for number in 0..GUESTS {
        let mut second = vec![0; SECTOR_BYTES];
        File::open(directory.join(number.to_string()))?.read_exact_at(&mut second, SECTOR_BYTES as u64)?;
        if second != boot_sector() {
            return Err(format!("the disk of guest {number} lacks what it wrote").into());
        }
    }
    Ok(seconds)
}
