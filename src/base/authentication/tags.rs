//! Parses tag lists such as `v=1; d=acme.test`, which DKIM (RFC 6376 section 3.2) and DMARC use.

/// The maximum number of tags in a valid list. The standards define about twenty.
const TAGS_MAX: usize = 64;

/// The names and values in a DKIM or DMARC tag list, without surrounding white space.
#[derive(Debug)]
pub(super) struct Tags<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Tags<'a> {
    /// Parses a tag list, ignoring items without `=`. Returns `None` if there are more than
    /// `TAGS_MAX` tags.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let tag = |tag: &'a [u8]| {
            let equals = tag.iter().position(|byte| *byte == b'=')?;
            Some((tag[..equals].trim_ascii(), tag[equals + 1..].trim_ascii()))
        };
        let tags: Vec<_> = text.split(|b| *b == b';').filter_map(tag).take(TAGS_MAX + 1).collect();
        (tags.len() <= TAGS_MAX).then_some(Self(tags))
    }

    /// Parses a tag list. Returns `None` if there are too many tags, or a name occurs twice.
    pub(super) fn parse_unique(text: &'a [u8]) -> Option<Self> {
        let tags = Self::parse(text)?;
        let is_new = |at: usize| tags.0[..at].iter().all(|(name, _)| *name != tags.0[at].0);
        (0..tags.0.len()).all(is_new).then_some(tags)
    }

    /// Returns the value of the first tag with this name, ignoring case.
    pub(super) fn value(&self, name: &str) -> Option<&'a [u8]> {
        let found = self.0.iter().find(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, value)| *value)
    }

    /// Returns the text of the list, in which the tag `name` has another value.
    pub(super) fn text_with(&self, name: &str, value: &str) -> Vec<u8> {
        let text = |&(other, old): &(&[u8], &[u8])| {
            let is_named = other.eq_ignore_ascii_case(name.as_bytes());
            [other, &b"="[..], if is_named { value.as_bytes() } else { old }].concat()
        };
        self.0.iter().map(text).collect::<Vec<_>>().join(&b';')
    }

    /// Returns the colon-separated items in the value of the tag `name`.
    pub(super) fn items(&self, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let items = self.value(name).into_iter().flat_map(|value| value.split(|b| *b == b':'));
        items.map(<[u8]>::trim_ascii)
    }

    /// Returns whether the value of the tag `name`, or one of its colon-separated items, is `word`.
    pub(super) fn has(&self, name: &str, word: &str) -> bool {
        self.items(name).any(|item| item.eq_ignore_ascii_case(word.as_bytes()))
    }
}
