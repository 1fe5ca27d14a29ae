//! Reads what people type or paste: text files, words, addresses and sizes. The node and the commands share it.
//!
//! Guarantees: ambiguous input is refused, with one sentence that says what to write. Must not know: what a value is for.

pub mod address;
pub mod size;
pub mod text;
pub mod word;
