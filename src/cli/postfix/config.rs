//! The parameters of `main.cf` and the services of `master.cf`, as `postconf` expands them.

use std::collections::BTreeMap;

use super::programs::Programs;

/// The values of Postfix parameters, by name.
pub(super) type Parameters = BTreeMap<String, String>;

/// The configuration of a Postfix installation, from `main.cf` and `master.cf`.
#[derive(Debug)]
pub(super) struct Config {
    /// The effective values of all parameters, with the defaults of the site's
    /// `compatibility_level`.
    values: Parameters,
    /// The names of the parameters that `main.cf` sets explicitly.
    pub(super) written: Vec<String>,
    /// The services in `master.cf`, or `None` if that file does not exist.
    pub(super) services: Option<Vec<Service>>,
}

/// A service that is defined in `master.cf`.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: String,
    /// The type of the service: `inet`, `unix` or `pass`.
    pub(super) kind: String,
    pub(super) program: String,
    /// The parameters that the service overrides with `-o` options.
    pub(super) overrides: Parameters,
}

impl Config {
    pub(super) fn read(programs: &Programs) -> anyhow::Result<Self> {
        let mut config = Self {
            values: parameters(&programs.postconf(&["-x"])?),
            written: programs.written()?,
            services: None,
        };
        if programs.folder.join("master.cf").exists() {
            config.services =
                Some(programs.postconf(&["-Mx"])?.lines().filter_map(parse_service).collect());
        }
        // Only the resolver looks up relay domains and transports, so its options count as global.
        let resolver = config.transport(config.get("rewrite_service_name"));
        let overrides = resolver.map(|service| service.overrides.clone());
        config.values.extend(overrides.unwrap_or_default());
        Ok(config)
    }

    /// Returns the value of a parameter, or an empty string if this version of Postfix does not
    /// have the parameter.
    pub(super) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a parameter for `service`: its `-o` override, or else the global value.
    pub(super) fn get_for_service<'a>(
        &'a self,
        service: Option<&'a Service>,
        name: &str,
    ) -> &'a str {
        let own = service.and_then(|service| service.overrides.get(name));
        own.map_or_else(|| self.get(name), String::as_str)
    }

    /// Returns the value of a parameter for the `smtpd` that receives mail from the Internet.
    pub(super) fn get_for_smtpd(&self, name: &str) -> &str {
        self.get_for_service(self.smtpd(), name)
    }

    /// Returns whether the key `example.com` also matches subdomains in the tables of `feature`. If
    /// not, `.example.com` matches them.
    pub(super) fn matches_subdomains(&self, feature: &str) -> bool {
        let features = split_list(self.get("parent_domain_matches_subdomains"));
        features.iter().any(|listed| listed.eq_ignore_ascii_case(feature))
    }

    pub(super) fn all_services(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().flatten()
    }

    /// Returns the `master.cf` service that delivers for the transport `name`.
    pub(super) fn transport(&self, name: &str) -> Option<&Service> {
        self.all_services().filter(|service| service.kind == "unix" && service.name == name).last()
    }

    /// Returns the SMTP service on port 25, or else the first service that accepts SMTP
    /// connections.
    fn listener(&self) -> Option<&Service> {
        let is_port_25 =
            |service: &&Service| matches!(service.name.rsplit(':').next(), Some("25" | "smtp"));
        self.listeners().find(is_port_25).or_else(|| self.listeners().next())
    }

    /// Returns the services that accept SMTP connections.
    fn listeners(&self) -> impl Iterator<Item = &Service> {
        self.all_services().filter(|service| {
            service.kind == "inet" && ["smtpd", "postscreen"].contains(&service.program.as_str())
        })
    }

    /// Returns the `smtpd` service that handles the connections to [`Config::listener`], possibly
    /// behind `postscreen`.
    fn smtpd(&self) -> Option<&Service> {
        let listener = self.listener()?;
        if listener.program == "smtpd" {
            return Some(listener);
        }
        let name = self.get_for_service(Some(listener), "smtpd_service_name");
        self.all_services().find(|service| service.kind == "pass" && service.name == name)
    }
}

fn parameters(text: &str) -> Parameters {
    text.lines().filter_map(assignment).collect()
}

fn assignment(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once('=')?;
    Some((name.trim().to_owned(), value.trim().to_owned()))
}

fn parse_service(line: &str) -> Option<Service> {
    let fields = split(line, char::is_whitespace);
    let [name, kind, _, _, _, _, _, program, arguments @ ..] = &fields[..] else { return None };
    let options = arguments.windows(2).filter(|pair| pair[0] == "-o");
    Some(Service {
        name: (*name).to_owned(),
        kind: (*kind).to_owned(),
        program: (*program).to_owned(),
        overrides: options.filter_map(|pair| assignment(unbraced(pair[1]))).collect(),
    })
}

/// Splits a Postfix list into its items. Commas and whitespace separate the items, except within
/// braces.
pub(super) fn split_list(text: &str) -> Vec<&str> {
    split(text, |c| c == ',' || c.is_whitespace())
}

fn split(text: &str, is_separator: impl Fn(char) -> bool) -> Vec<&str> {
    let mut depth = 0_u32;
    let items = text.split(|c| {
        match c {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && is_separator(c)
    });
    items.filter(|item| !item.is_empty()).collect()
}

/// Returns a list item without its enclosing braces, if it has any.
fn unbraced(item: &str) -> &str {
    item.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).map_or(item, str::trim)
}

/// Returns whether the value of a boolean parameter is `yes`, ignoring case.
pub(super) fn is_yes(value: &str) -> bool {
    value.eq_ignore_ascii_case("yes")
}
