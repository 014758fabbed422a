//! Bug injection, which tests that the simulator's checkers detect a faulty protocol.

/// Declares the bugs that can be injected into a protocol. Each becomes a variant of a generated
/// enum `Defect`, with a one-sentence description and a name for the command line.
///
/// A protocol is generic over `R: Rules`, and calls `rules.breaks(Defect::…)` wherever an injected
/// bug would change its behaviour. A production server uses `Sound`, for which the compiler removes
/// these calls; a simulated one uses `Broken(Some(bug))`.
///
/// ```
/// chatroom_core::defects! {
///     /// A vote is sent before its record is durable.
///     VoteEarly "vote-early",
/// }
///
/// assert!(!Sound.breaks(Defect::VoteEarly));
/// assert!(Broken(Some(Defect::VoteEarly)).breaks(Defect::VoteEarly));
/// assert_eq!(Defect::VoteEarly.name(), "vote-early");
/// assert_eq!(Defect::VoteEarly.about(), "A vote is sent before its record is durable.");
/// ```
#[macro_export]
macro_rules! defects {
    ($($(#[doc = $about:literal])* $variant:ident $name:literal,)*) => {
        /// Selects which bugs are injected into the protocol.
        pub trait Rules: Clone + ::core::fmt::Debug + Default + Eq + ::core::hash::Hash {
            /// Returns whether the bug `bug` is injected.
            fn breaks(&self, bug: Defect) -> bool {
                let _ = bug;
                false
            }
        }

        /// The production rules, which inject no bug.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct Sound;

        impl Rules for Sound {}

        /// Rules for simulations, which inject the given bug, if any.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct Broken(pub Option<Defect>);

        impl Rules for Broken {
            fn breaks(&self, bug: Defect) -> bool {
                self.0 == Some(bug)
            }
        }

        /// A bug that can be injected into the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Defect {
            $($(#[doc = $about])* $variant,)*
        }

        impl Defect {
            /// All bugs that can be injected.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the name for command lines.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns a sentence that describes the bug.
            #[must_use]
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($about),*).trim_start(),)*
                }
            }
        }

        impl ::core::fmt::Display for Defect {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
