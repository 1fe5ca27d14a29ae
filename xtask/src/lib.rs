//! What the tasks share with the benchmarks, which are a package of their own so that no other task waits for them to compile.

pub mod command;
pub mod packages;
pub mod test_runner;
