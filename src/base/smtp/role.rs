//! Role addresses, whose mail goes to the operators: those of RFC 2142 and RFC 5321 section 4.5.1,
//! `support` for questions, and `trouble` for emergencies.

use strum::IntoStaticStr;

use super::Address;

/// An address of the service itself, such as `postmaster`, whose mail goes to the operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// This address receives reports of problems with mail.
    Postmaster,
    /// This address receives reports of spam and other misuse.
    Abuse,
    /// This address receives reports of network problems.
    Noc,
    /// This address receives reports of vulnerabilities.
    Security,
    /// This address receives customers' questions.
    Support,
    /// This address is for emergencies: mail to it raises an alert.
    Trouble,
}

impl Role {
    /// Every role address that the service has.
    pub const ALL: [Self; 6] =
        [Self::Postmaster, Self::Abuse, Self::Noc, Self::Security, Self::Support, Self::Trouble];

    /// Returns the local part of the role address, which is also its label in metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the role that the local part of `address` names, ignoring case (RFC 2142 section 2).
    /// `support+x` is not a role address.
    pub fn of(address: &Address) -> Option<Self> {
        let local_part = address.local_part();
        Self::ALL.into_iter().find(|role| local_part.eq_ignore_ascii_case(role.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_the_whole_local_part_in_any_case() {
        for (text, expected) in [
            ("support@relay.test", Some(Role::Support)),
            ("TROUBLE@relay.test", Some(Role::Trouble)),
            ("Postmaster@relay.test", Some(Role::Postmaster)),
            ("support+x@relay.test", None),
            ("\"support\"@relay.test", None),
            ("supports@relay.test", None),
            ("user@relay.test", None),
        ] {
            assert_eq!(Role::of(&Address::parse(text, true).unwrap()), expected, "{text}");
        }
    }
}
