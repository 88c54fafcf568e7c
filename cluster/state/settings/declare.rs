//! The macro with which the catalog declares the settings.

macro_rules! settings {
    ($($(#[$doc:meta])* $module:ident {
        $($key:ident: $type:ty {
            name: $name:literal,
            default: $default:literal,
            kind: $kind:expr,
            about: $about:literal,
            caution: $caution:literal,
            $(since: $since:literal,)?
            $(before: [$($before:expr),+],)?
            $(default_before: [$($default_before:expr),+],)?
        })*
    })*) => {
        $($(#[$doc])* pub mod $module {
            use super::super::*;
            $(#[doc = $about]
            #[allow(rustdoc::bare_urls, reason = "the command line prints the same text")]
            pub const $key: Key<$type> = Key::new(&Setting {
                name: $name,
                default: $default,
                kind: $kind,
                about: $about,
                caution: $caution,
                since: [$($since,)? 0][0],
                before: &[$($($before),+)?],
                default_before: &[$($($default_before),+)?],
            });)*
        })*

        pub(super) const ALL: &[&super::Setting] = &[$($($module::$key.setting,)*)*];
    };
}
pub(super) use settings;
