//! Planted bugs: each drops one safety rule of a crate, and a test has to notice.

/// Makes `Mutant`, the planted bugs of a crate by the rules that they drop, and the switch for them: `planted(bug)` at the rule itself, and
/// `plant` for tests. One is on at a time, for the current thread. Without the feature `mutants` of the crate (and outside of its tests)
/// `planted` is constant, and the compiler removes every trace.
#[macro_export]
macro_rules! planted_bugs {
    ($($(#[$rule:meta])* $bug:ident),+ $(,)?) => {
        /// The rule that is dropped.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutant {
            $($(#[$rule])* $bug),+
        }

        impl Mutant {
            /// Each of them once.
            pub const ALL: [Self; [$(stringify!($bug)),+].len()] = [$(Self::$bug),+];
        }

        #[cfg(any(test, feature = "mutants"))]
        mod switch {
            use super::Mutant;
            use std::cell::Cell;

            thread_local! {
                static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
            }

            /// Whether this bug is planted on this thread.
            #[must_use]
            pub fn planted(mutant: Mutant) -> bool {
                ACTIVE.get() == Some(mutant)
            }

            /// Plants a bug on this thread, or removes it.
            pub fn plant(mutant: Option<Mutant>) {
                if let Some(mutant) = mutant.filter(|mutant| !planted(*mutant)) {
                    $crate::test_notes::planted(file!(), &mutant);
                }
                $crate::invariant::count_planted(ACTIVE.replace(mutant).is_some(), mutant.is_some());
            }

            /// What is planted on this thread, for one that it starts.
            #[must_use]
            pub fn active() -> Option<Mutant> {
                ACTIVE.get()
            }
        }

        #[cfg(any(test, feature = "mutants"))]
        pub use switch::{active, plant, planted};

        /// Whether this bug is planted: never in production.
        #[cfg(not(any(test, feature = "mutants")))]
        #[must_use]
        pub const fn planted(_: Mutant) -> bool {
            false
        }

        /// Nothing is ever planted in production.
        #[cfg(not(any(test, feature = "mutants")))]
        #[must_use]
        pub const fn active() -> Option<Mutant> {
            None
        }

        /// Does nothing in production.
        #[cfg(not(any(test, feature = "mutants")))]
        pub const fn plant(_: Option<Mutant>) {}
    };
}
