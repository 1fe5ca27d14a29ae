//! The `weft` program end to end, in one test program. The module that a test is in decides its tier (docs/internals/TESTING.md).

mod first_tier;
mod full_tier;
mod medium;
mod second_tier;
mod stored_chunks;
mod write_cache;
