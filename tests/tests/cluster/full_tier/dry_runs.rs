//! A dry run is refused where the real one is.
