//! The options of a domain: typed in memory, but stored and sent as names and texts, as settings
//! are. So a new option changes no format. `catalog.rs` declares them.

#[macro_use]
mod catalog;
mod limits;
mod value;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
pub use value::{MtaStsMode, OptionValue, OutageRecipients, ReturnPath, Score, Verify};

use self::limits::{
    connections, lifetime, like, message_size, pinned_names, second_route, second_tls,
};
use super::{Extensions, SmtpOptions};
use crate::settings::{Phrases, blacklist};
use crate::{CommandError, TlsPolicy};

/// Values of options as text, by their names.
pub(super) type OptionTexts = BTreeMap<String, String>;

macro_rules! generate {
    ($(
        $(#[doc = $help:literal])* [$($clap:tt)*]
        $name:ident: $type:ty = $default:expr $(, check: $check:expr)? $(, since: $since:literal)?;
    )*) => {
        /// The options of a domain. `None` stands for the fleet's setting.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct DomainOptions {$(
            $(#[doc = $help])*
            pub $name: $type,
        )*}

        impl Default for DomainOptions {
            fn default() -> Self {
                Self { $($name: $default),* }
            }
        }

        impl DomainOptions {
            /// The name of each option, with the cluster version that it needs.
            pub const NAMES: &[(&str, u16)] =
                &[$((stringify!($name), [$($since,)? 0][0])),*];

            /// Sets the option `name` to the value in `text`, or to its default if `text` is
            /// [`Self::DEFAULT`].
            ///
            /// # Errors
            /// Fails if there is no such option, or `text` is not a value of its type.
            pub fn set(&mut self, name: &str, text: &str) -> Result<(), CommandError> {
                match name {
                    $(stringify!($name) if text == Self::DEFAULT => self.$name = $default,
                    stringify!($name) => {
                        self.$name = OptionValue::parse(text).map_err(CommandError::invalid)?;
                    })*
                    _ => return Err(CommandError::invalid(format!("there is no option {name}"))),
                }
                Ok(())
            }

            /// Returns the options whose values differ from those in `other`, as text.
            pub fn unlike(&self, other: &Self) -> OptionTexts {
                let mut texts = OptionTexts::new();
                $(if self.$name != other.$name {
                    let text = self.$name.text().unwrap_or_else(|| Self::DEFAULT.to_owned());
                    texts.insert(stringify!($name).to_owned(), text);
                })*
                texts
            }

            pub(super) fn check(&self) -> Result<(), CommandError> {
                $($($check(&self.$name)?;)?)*
                Ok(())
            }
        }
    };
}

domain_options!(generate);

impl DomainOptions {
    /// The text that restores the default of any option.
    pub const DEFAULT: &str = "default";

    /// Returns the options that differ from their defaults, as text.
    pub fn non_default(&self) -> OptionTexts {
        self.unlike(&Self::default())
    }

    /// Returns the options that control SMTP sessions with the domain's servers.
    pub fn smtp(&self) -> SmtpOptions {
        SmtpOptions {
            without: self.without,
            implicit_tls: self.implicit_tls,
            recipients_max: self.recipients_max,
            xclient: self.xclient,
            proxy_protocol: self.proxy_protocol,
            client_certificate: self.client_certificate,
        }
    }
}

/// Returns the cluster version that a command with these options needs.
pub(crate) fn version_needed(texts: &OptionTexts) -> u16 {
    let used = DomainOptions::NAMES.iter().filter(|(name, _)| texts.contains_key(*name));
    used.map(|(_, version)| *version).max().unwrap_or(0)
}

impl Serialize for DomainOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.non_default().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DomainOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut options = Self::default();
        for (name, text) in OptionTexts::deserialize(deserializer)? {
            options.set(&name, &text).map_err(serde::de::Error::custom)?;
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_reads_back_what_it_has_stored() {
        let samples = "on off 7 7.25 1500ms 36h require pinned:A.test,b.test dsn,size verp testing \
                       callout known tag defer mx:a.test";
        for (name, _) in DomainOptions::NAMES {
            let mut differs = false;
            for text in samples.split(' ') {
                let mut options = DomainOptions::default();
                differs |= options.set(name, text).is_ok() && !options.non_default().is_empty();
                let stored = serde_json::to_value(&options).unwrap();
                assert_eq!(DomainOptions::deserialize(stored).unwrap(), options);
                options.set(name, DomainOptions::DEFAULT).unwrap();
                assert_eq!(options, DomainOptions::default());
            }
            assert!(differs, "add a sample for {name}");
        }
    }

    #[test]
    fn values_beyond_their_limits_are_refused() {
        for (name, valid, invalid) in [
            ("connections_max", "1000", "1001"),
            ("queue_lifetime", "30d", "31d"),
            ("queue_lifetime", "1h", "59m"),
            ("blacklist_threshold", "3", "100000"),
            ("blacklist_hold", "1h", "1000d"),
            ("message_size_max", "64KiB", "10"),
            ("tag_score", "1000", "1000.1"),
        ] {
            let mut options = DomainOptions::default();
            let mut accepts = |text| options.set(name, text).and(options.check()).is_ok();
            assert!(accepts(valid) && !accepts(invalid), "{name}");
        }
    }
}
