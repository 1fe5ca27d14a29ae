//! The page of the monitor in a real browser.
