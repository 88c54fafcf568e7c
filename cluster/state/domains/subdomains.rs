//! An index that finds the names below a domain, without a scan of all names.

use rpds::RedBlackTreeSetSync;

use super::lookup::parents;

/// A set of domain names. Each is stored backward, so that the names below a domain are adjacent.
#[derive(Debug, Clone, Default)]
pub(super) struct Subdomains(RedBlackTreeSetSync<String>);

impl Subdomains {
    /// Adds a name, unless it has only two labels. No wildcard can match such a name.
    pub(super) fn insert(&mut self, name: &str) {
        if parents(name).next().is_some() {
            self.0.insert_mut(reversed(name));
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove_mut(&reversed(name));
    }

    /// Returns the names below `parent` at any depth, including wildcards.
    pub(super) fn below(&self, parent: &str) -> impl Iterator<Item = String> + use<'_> {
        let prefix = reversed(parent) + ".";
        let following = self.0.range(prefix.clone()..);
        following.take_while(move |name| name.starts_with(&prefix)).map(|name| reversed(name))
    }
}

fn reversed(name: &str) -> String {
    name.chars().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_below_a_domain_are_found() {
        let mut names = Subdomains::default();
        for name in ["acme.test", "*.acme.test", "a.b.acme.test", "a.my-acme.test", "x.acme.test"] {
            names.insert(name);
        }
        names.remove("x.acme.test");
        assert_eq!(names.below("acme.test").collect::<Vec<_>>(), ["*.acme.test", "a.b.acme.test"]);
    }
}
