//! Each metric moves when its subject happens.
