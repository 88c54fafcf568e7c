//! Lists of tags such as `v=1; d=acme.test`, in DKIM (RFC 6376 section 3.2) and DMARC. Pure.

/// More tags than this are invalid. About twenty are defined.
const TAGS_MAX: usize = 64;

/// Names and values, without the white space around them.
#[derive(Debug)]
pub(super) struct Tags<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Tags<'a> {
    /// `None` if there are too many. What is no tag is ignored.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let tag = |tag: &'a [u8]| {
            let equals = tag.iter().position(|byte| *byte == b'=')?;
            Some((tag[..equals].trim_ascii(), tag[equals + 1..].trim_ascii()))
        };
        let tags: Vec<_> = text.split(|b| *b == b';').filter_map(tag).take(TAGS_MAX + 1).collect();
        (tags.len() <= TAGS_MAX).then_some(Self(tags))
    }

    /// The same, but also `None` if a name occurs twice.
    pub(super) fn parse_unique(text: &'a [u8]) -> Option<Self> {
        let tags = Self::parse(text)?;
        let is_new = |at: usize| tags.0[..at].iter().all(|(name, _)| *name != tags.0[at].0);
        (0..tags.0.len()).all(is_new).then_some(tags)
    }

    /// The first value of this name.
    pub(super) fn value(&self, name: &str) -> Option<&'a [u8]> {
        let found = self.0.iter().find(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, value)| *value)
    }

    /// The items of a value that are separated by colons.
    pub(super) fn items(&self, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let items = self.value(name).into_iter().flat_map(|value| value.split(|b| *b == b':'));
        items.map(<[u8]>::trim_ascii)
    }

    /// Whether a value, or one of its items, is this word.
    pub(super) fn has(&self, name: &str, word: &str) -> bool {
        self.items(name).any(|item| item.eq_ignore_ascii_case(word.as_bytes()))
    }
}
