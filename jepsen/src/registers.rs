//! Registers: halves of blocks in one file that every host writes and reads at the same time.
//!
//! Responsible for: doing so, noting when each operation began and ended, and asking whether some order of them explains all that was
//! read. Guarantees: a write whose end is not known may take effect at any later time, or never. Must not know: what goes wrong meanwhile.

use crate::run::{Run, now};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use weft_history::{End, Read, Register, Write};
use weft_tests::random::Random;

/// Half a block: two of them share a checksum, and whoever writes one needs the other.
const REGISTER_BYTES: usize = 2048;
const REGISTERS: usize = 12;
const MOST_AT_ONCE: usize = 4;

#[derive(Serialize, Deserialize)]
struct Written {
    register: usize,
    value: u64,
    start: u64,
    /// `None`: nobody knows whether it was done.
    end: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Seen {
    register: usize,
    value: u64,
    start: u64,
    end: u64,
}

/// What a worker did and was told. Times in nanoseconds, of the clock of [`crate::run::now`].
#[derive(Default, Serialize, Deserialize)]
pub struct Account {
    written: Vec<Written>,
    seen: Vec<Seen>,
    pub errors: Vec<String>,
    /// What the longest operation took.
    pub longest_ns: u64,
}

/// Makes the file, in which every register is zero.
///
/// # Errors
/// What the file system says.
pub fn prepare(path: &Path) -> io::Result<()> {
    let file = File::create_new(path)?;
    file.write_all_at(&vec![0; REGISTERS * REGISTER_BYTES], 0)?;
    file.sync_all()
}

pub struct Worker {
    run: Arc<Run>,
    /// The file, through the worker's host.
    path: PathBuf,
    random: Random,
    account: Account,
}

impl Worker {
    #[must_use]
    pub fn new(run: Arc<Run>, path: PathBuf, seed: u64) -> Self {
        Self { run, path, random: Random::new(seed), account: Account::default() }
    }

    /// Until the run is over.
    #[must_use]
    pub fn work(mut self) -> Account {
        while let Some(file) = self.run.open(OpenOptions::new().read(true).write(true), &self.path) {
            while !self.run.is_over() {
                if let Err(error) = self.step(&file) {
                    self.account.errors.push(error.to_string());
                    break;
                }
            }
        }
        self.account
    }

    /// Each register as it is in the end.
    ///
    /// # Errors
    /// What the file system says.
    pub fn look_at_all(mut self) -> io::Result<Account> {
        let file = File::open(&self.path)?;
        self.read(&file, 0, REGISTERS)?;
        Ok(self.account)
    }

    fn step(&mut self, file: &File) -> io::Result<()> {
        let first = self.random.index(REGISTERS);
        let count = 1 + self.random.index(MOST_AT_ONCE.min(REGISTERS - first));
        let began = now();
        let done = match self.random.index(20) {
            0..9 => self.read(file, first, count),
            9..19 => self.write(file, first, count),
            _ => file.sync_data(),
        };
        self.account.longest_ns = self.account.longest_ns.max(now() - began);
        done
    }

    fn write(&mut self, file: &File, first: usize, count: usize) -> io::Result<()> {
        let value = self.run.new_value();
        let bytes = value.to_le_bytes().repeat(count * REGISTER_BYTES / 8);
        let start = now();
        let done = file.write_all_at(&bytes, offset(first));
        let end = done.is_ok().then(now);
        self.account.written.extend((first..first + count).map(|register| Written { register, value, start, end }));
        done
    }

    fn read(&mut self, file: &File, first: usize, count: usize) -> io::Result<()> {
        let mut bytes = vec![0; count * REGISTER_BYTES];
        let start = now();
        file.read_exact_at(&mut bytes, offset(first))?;
        let end = now();
        for (register, bytes) in (first..).zip(bytes.chunks(REGISTER_BYTES)) {
            let (words, _) = bytes.as_chunks::<8>();
            let value = u64::from_le_bytes(words[0]);
            // Two values are one that nobody wrote.
            let whole = words.iter().all(|word| u64::from_le_bytes(*word) == value);
            let value = if whole { value } else { u64::MAX };
            self.account.seen.push(Seen { register, value, start, end });
        }
        Ok(())
    }
}

const fn offset(register: usize) -> u64 {
    (register * REGISTER_BYTES) as u64
}

/// How many operations some order explains.
///
/// # Errors
/// A sentence on what cannot have been.
pub fn check(accounts: &[Account]) -> Result<usize, String> {
    let mut registers = vec![Register::default(); REGISTERS];
    for account in accounts {
        for Written { register, value, start, end } in &account.written {
            let end = end.map_or(End::Open, End::Answered);
            registers[*register].writes.insert(*value, Write { start: *start, end, session: 0 });
        }
        for Seen { register, value, start, end } in &account.seen {
            registers[*register].reads.push(Read { value: *value, start: *start, end: *end });
        }
    }
    for (number, register) in registers.iter().enumerate() {
        register.check(&[], &[]).map_err(|failure| format!("register {number}: {failure}"))?;
    }
    Ok(registers.iter().map(|register| register.writes.len() + register.reads.len()).sum())
}
