//! The settings about the service itself: its own domain, and its operators.
//!
//! **Invariant:** at the time when an operator's address is set, it is neither in the service's
//! domain nor in a customer's domain. Mail to operators must arrive even if this fleet does not
//! work.

use super::{Settings, service};
use crate::{CommandError, State, domain_of};

impl Settings {
    /// Returns the service's own domain (`service.domain`), if it is set.
    pub fn service_domain(&self) -> Option<&str> {
        self.get(service::DOMAIN)
    }

    /// Returns the service's own domains that receive mail through MX records: `service.domain` and
    /// `service.test_domain`.
    pub fn own_domains(&self) -> impl Iterator<Item = &str> {
        [self.service_domain(), self.get(service::TEST_DOMAIN)].into_iter().flatten()
    }

    /// Returns the address that customers get mail from and can write to: `service.address`, or
    /// else `support@` at the service's domain.
    pub fn service_address(&self) -> Option<String> {
        let support = || Some(format!("support@{}", self.service_domain()?));
        self.get(service::ADDRESS).map(str::to_owned).or_else(support)
    }

    /// Returns the email addresses of the operators.
    pub fn operators(&self) -> impl Iterator<Item = &str> {
        addresses(self.get(service::OPERATORS))
    }
}

/// Checks that a new value of `service.domain` or `service.operators` causes no mail loop and
/// involves no customer's domain.
pub(super) fn check_service(state: &State, name: &str, value: &str) -> Result<(), CommandError> {
    if name == service::DOMAIN.setting.name {
        if state.domains.get(value).is_some() {
            return Err(CommandError::conflict(format!(
                "{value} belongs to a customer, whose server gets its mail"
            )));
        }
        let mut operators = state.settings.operators();
        return operators.try_for_each(|operator| check_not_in_service_domain(operator, value));
    }
    if name == service::OPERATORS.setting.name {
        return addresses(value).try_for_each(|operator| check_operator(state, operator));
    }
    Ok(())
}

fn check_operator(state: &State, operator: &str) -> Result<(), CommandError> {
    check_not_in_service_domain(operator, state.settings.service_domain().unwrap_or_default())?;
    let domain = domain_of(operator).to_ascii_lowercase();
    if let Some(row) = state.row_of(&domain) {
        return Err(CommandError::conflict(format!(
            "{operator} is in a domain of customer {}, which this fleet relays for; choose an \
             address whose mail does not depend on this fleet",
            row.customer
        )));
    }
    if state.names.get(&domain).is_some() {
        return Err(CommandError::conflict(format!(
            "{operator} is at an MX name of this fleet, so its mail would loop; choose another \
             address"
        )));
    }
    Ok(())
}

fn check_not_in_service_domain(operator: &str, service: &str) -> Result<(), CommandError> {
    if service.is_empty() || !domain_of(operator).eq_ignore_ascii_case(service) {
        return Ok(());
    }
    Err(CommandError::conflict(format!(
        "{operator} is in the service's own domain, so its mail would loop; choose another address"
    )))
}

fn addresses(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter(|address| !address.is_empty())
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;
    use crate::customers::{Customer, CustomerCommand, CustomerStatus};
    use crate::domains::{Domain, DomainCommand};
    use crate::settings::SettingCommand;
    use crate::{Command, Request};

    struct Bench {
        state: State,
        index: u64,
    }

    impl Bench {
        fn apply(&mut self, command: Command) -> Result<u64, CommandError> {
            self.index += 1;
            self.state.apply(
                self.index,
                &Request::new(self.index.into(), "test", UnixTime::from_ms(1), command),
            )
        }

        fn set(&mut self, name: &str, value: &str) -> Result<u64, CommandError> {
            self.apply(Command::Setting(SettingCommand::Set {
                name: name.into(),
                value: Some(value.into()),
            }))
        }

        fn add(&mut self, domain: &str) -> Result<u64, CommandError> {
            self.apply(Command::Domain(DomainCommand::Add(row(domain))))
        }
    }

    fn row(domain: &str) -> Domain {
        Domain::new(domain, "acme", "192.0.2.1:25".parse().unwrap())
    }

    #[test]
    fn operators_and_the_service_have_domains_of_their_own() {
        let mut bench = Bench { state: State::default(), index: 0 };
        let customer = Customer {
            id: "acme".into(),
            name: "Acme".into(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        };
        bench.apply(Command::Customer(CustomerCommand::Add(customer))).unwrap();
        bench.add("acme.test").unwrap();
        bench.set("service.operators", "ops@off.test,b@Off.test").unwrap();
        assert_eq!(
            bench.state.settings().operators().collect::<Vec<_>>(),
            ["ops@off.test", "b@Off.test"]
        );
        for (name, value) in [
            ("service.domain", "acme.test"),
            ("service.domain", "off.test"),
            ("service.operators", "boss@ACME.test"),
            ("service.operators", "ops@off.test,boss@acme.test"),
        ] {
            bench.set(name, value).unwrap_err();
        }
        bench.set("service.domain", "relay.test").unwrap();
        assert_eq!(bench.state.settings().service_domain(), Some("relay.test"));
        bench.set("service.operators", "ops@relay.test").unwrap_err();
        bench.add("relay.test").unwrap_err();
        bench.set("service.domain", "").unwrap();
        bench.add("relay.test").unwrap();
        assert_eq!(bench.state.settings().service_domain(), None);
    }
}
