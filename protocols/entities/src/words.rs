//! Declares enums together with the words that stand for their variants in messages.

/// Declares an enum without fields, with `ALL`, `name`, `parse` and `Display`.
macro_rules! words {
    (
        $(#[$meta:meta])*
        pub enum $name:ident { $($(#[$doc:meta])* $word:literal => $variant:ident,)* }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the word in messages.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// Returns the variant that a word stands for.
            #[must_use]
            pub fn parse(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

/// Declares an enum of messages, and a second enum of their *kinds*, which are their first words.
/// A parser matches on the kind, so it too fails to compile if it lacks a variant.
macro_rules! messages {
    (
        $(#[$meta:meta])*
        pub enum $name:ident<$life:lifetime>: $kind:ident {
            $(
                $(#[$doc:meta])*
                $word:literal => $variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?,
            )*
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<$life> { $($(#[$doc])* $variant $(($($tuple)*))? $({$($named)*})?,)* }

        $crate::words::words! {
            #[doc = concat!("The variants of [`", stringify!($name), "`], without their fields.")]
            pub enum $kind { $($(#[$doc])* $word => $variant,)* }
        }

        impl $name<'_> {
            /// Returns the variant, without its fields.
            #[must_use]
            pub const fn kind(&self) -> $kind {
                match self { $(Self::$variant { .. } => $kind::$variant,)* }
            }
        }
    };
}

pub(crate) use {messages, words};

/// Lists at least two words for an error, as in "all, busy or stuck".
pub(crate) fn one_of(words: impl Iterator<Item = &'static str>) -> alloc::string::String {
    let words: alloc::vec::Vec<_> = words.into_iter().collect();
    let (last, others) = words.split_last().expect("an enum has variants");
    alloc::format!("{} or {last}", others.join(", "))
}
