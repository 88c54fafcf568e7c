//! Role addresses, whose mail goes to the operators: those of RFC 2142 and RFC 5321 section 4.5.1,
//! `support` for questions, and `trouble` for emergencies.

use super::Address;

/// A role address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Problems with mail.
    Postmaster,
    /// Misuse.
    Abuse,
    /// Problems with the network.
    Noc,
    /// Vulnerabilities.
    Security,
    /// Questions of customers.
    Support,
    /// Emergencies: mail to this address raises an alert.
    Trouble,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 6] =
        [Self::Postmaster, Self::Abuse, Self::Noc, Self::Security, Self::Support, Self::Trouble];

    /// The local part, also used in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Postmaster => "postmaster",
            Self::Abuse => "abuse",
            Self::Noc => "noc",
            Self::Security => "security",
            Self::Support => "support",
            Self::Trouble => "trouble",
        }
    }

    /// The role with this local part, in any case (RFC 2142 section 2). `support+x` is no role
    /// address.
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
