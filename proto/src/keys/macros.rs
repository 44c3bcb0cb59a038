//! The macros that turn the table of keys into types and functions. They generate only named
//! wrappers. The bytes of a key are written and read by [`super::encoding`].

/// Defines `Key`, `Kind`, `parse`, and each key's builder and decoder. The parent module describes
/// the syntax.
macro_rules! keys {
    ($(
        $(#[$doc:meta])*
        $Kind:ident, $builder:ident $(, $decoder:ident)? = $($slot:ident)? [
            $kind:literal $($subkind:literal)?
            // The whole field list is optional, so that a key without fields becomes a unit
            // variant.
            $($( ($field:ident: $($Type:tt)+) $($suffix:literal)? )+)?
        ];
    )*) => {
        /// A parsed key: the kind of row and its ids.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Key {
            $( $(#[$doc])* $Kind $(( $(owned!($($Type)+)),+ ))?, )*
        }

        impl Key {
            /// The names of all kinds of row.
            pub const KINDS: &[&str] = &[$(stringify!($builder)),*];

            /// Returns the name of the row's kind. It is the same as the name of the function that
            /// builds the key.
            pub fn kind(&self) -> &'static str {
                match self {
                    $(Self::$Kind { .. } => stringify!($builder),)*
                }
            }
        }

        /// A kind of key, without its ids.
        #[derive(Clone, Copy)]
        enum Kind {
            $($Kind,)*
        }

        impl Kind {
            fn layout(self) -> &'static Layout {
                match self {
                    $(Self::$Kind => &Layout {
                        name: concat!("key.", stringify!($builder)),
                        slot: optional!($($slot)?),
                        prefix: &[$kind $(, $subkind)?],
                        fields: &[$($( (<$($Type)+>::ENCODING, &[$($suffix)?]) ),+)?],
                    },)*
                }
            }
        }

        /// Parses a key of any kind.
        ///
        /// # Errors
        /// If the kind is unknown or the key is malformed.
        pub fn parse(key: &[u8]) -> Result<Key, DecodeError> {
            $(if let [_, _, $kind, ..] = key {
                let layout = Kind::$Kind.layout();
                if let Some([$($($field),+)?]) = layout.split(key) {
                    return Ok(Key::$Kind $(( $(layout.decode::<$($Type)+>($field)?),+ ))?);
                }
            })*
            Err(DecodeError::new("key", "unknown kind or wrong length"))
        }

        $(
            #[doc = concat!("Returns the key of a [`Key::", stringify!($Kind), "`] row.")]
            pub fn $builder($($( $field: $($Type)+ ),+)?) -> Bytes {
                let fields_len = 0 $($( + $field.key_bytes().as_ref().len() )+)?;
                let builder = KeyBuilder::with_capacity(Kind::$Kind, fields_len);
                builder $($( .field($field) )+)? .finish()
            }

            decoder!($($decoder)? => $Kind $($( ($field: $($Type)+) )+)?);
        )*
    };
}

/// Defines the decoder of one kind of key, if the table names one.
macro_rules! decoder {
    (=> $($unused:tt)*) => {};
    ($decoder:ident => $Kind:ident $( ($field:ident: $($Type:tt)+) )+) => {
        #[doc = concat!("Decodes the key of a [`Key::", stringify!($Kind), "`] row.")]
        ///
        /// # Errors
        /// If `key` is malformed or of another kind.
        #[allow(unused_parens, reason = "a single field is not a tuple")]
        pub fn $decoder(key: &[u8]) -> Result<($(owned!($($Type)+)),+), DecodeError> {
            let layout = Kind::$Kind.layout();
            let [$($field),+] = layout.split(key).ok_or_else(|| layout.mismatch())?;
            let fields = ($(layout.decode::<$($Type)+>($field)?),+);
            Ok(fields)
        }
    };
}

/// Defines functions that return the range of all keys of a kind with the given first fields.
macro_rules! prefix_ranges {
    ($( $(#[$doc:meta])* $range:ident = $Kind:ident($($field:ident: $Type:ty),*); )*) => {$(
        $(#[$doc])*
        pub fn $range($($field: $Type),*) -> Range<Bytes> {
            KeyBuilder::new(Kind::$Kind) $(.field($field))* .prefix_range()
        }
    )*};
}

/// The owned form of a field's type.
macro_rules! owned {
    (&[u8]) => { Vec<u8> };
    ($(&)? $Type:ident) => { $Type };
}

/// Turns an optional part of the table into an `Option`.
macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

pub(super) use {decoder, keys, optional, owned, prefix_ranges};
