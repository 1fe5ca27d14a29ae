//! Runs in a guest: checks what earlier boots have synced, syncs more, and says both over the network.
//!
//! Every packet goes to the UDP port 10000 + BOOT, so that a capture tells the boots apart. One is sent every 20 ms whatever the disk does.
//! Its text is `found N`, `synced N` or `failed WHY`. Write N fills slot N % SLOTS of `/data/slots`, and then appends a byte to `/data/count`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SLOTS: u64 = 64;
const SLOT_BYTES: usize = 32 << 10;
const O_DIRECT: i32 = 0o40000;

#[repr(align(4096))]
struct Slot([u8; SLOT_BYTES]);

/// `TICK_MS` on the kernel's command line slows the guest down, so that a small machine can run several.
fn tick() -> Duration {
    Duration::from_millis(std::env::var("TICK_MS").map_or(1, |text| text.parse().unwrap()))
}

fn contents(number: u64) -> Box<Slot> {
    let mut slot = Box::new(Slot([0; SLOT_BYTES]));
    for (at, word) in slot.0.chunks_mut(8).enumerate() {
        word.copy_from_slice(&(number << 16 | at as u64).to_le_bytes());
    }
    slot
}

fn check(slots: &File, number: u64) -> io::Result<()> {
    let mut read = Box::new(Slot([0; SLOT_BYTES]));
    slots.read_exact_at(&mut read.0, number % SLOTS * SLOT_BYTES as u64)?;
    if read.0 == contents(number).0 { Ok(()) } else { Err(io::Error::other(format!("write {number} reads wrong"))) }
}

fn count_up(path: &str) -> io::Result<u64> {
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(b".")?;
    file.sync_all()?;
    Ok(file.metadata()?.len())
}

fn work(say: impl Fn(String)) -> io::Result<()> {
    let slots = OpenOptions::new().create(true).read(true).write(true).custom_flags(O_DIRECT).open("/data/slots")?;
    let found = fs::metadata("/data/count").map_or(0, |file| file.len());
    // The slot of the next write may be torn.
    (found.saturating_sub(SLOTS - 1)..found).try_for_each(|number| check(&slots, number))?;
    say(format!("found {found}"));
    std::thread::sleep(Duration::from_millis(100));
    for number in found.. {
        slots.write_all_at(&contents(number).0, number % SLOTS * SLOT_BYTES as u64)?;
        slots.sync_all()?;
        say(format!("synced {}", count_up("/data/count")?));
        check(&slots, number.saturating_sub(SLOTS / 2))?;
        std::thread::sleep(10 * tick());
    }
    Ok(())
}

fn main() {
    let port = 10_000 + count_up("/data/boots").unwrap_or(999) as u16;
    let socket = Arc::new(UdpSocket::bind("0.0.0.0:9999").unwrap());
    socket.set_broadcast(true).unwrap();
    let latest = Arc::new(Mutex::new(String::from("booted")));
    let (repeater, repeated) = (Arc::clone(&socket), Arc::clone(&latest));
    let send = move |socket: &UdpSocket, text: &str| drop(socket.send_to(text.as_bytes(), ("10.99.0.255", port)));
    let repeating = std::thread::spawn(move || {
        loop {
            // Under the lock, so that no text follows a later one.
            send(&repeater, &repeated.lock().unwrap());
            std::thread::sleep(20 * tick());
        }
    });
    let say = |text: String| {
        let mut latest = latest.lock().unwrap();
        send(&socket, &text);
        *latest = text;
    };
    if let Err(why) = work(say) {
        say(format!("failed {why}"));
    }
    repeating.join().unwrap();
}
