//! The parameters of `main.cf` and the services of `master.cf`, as `postconf` expands them.

use std::collections::BTreeMap;

use super::programs::Programs;

/// Names and values.
pub(super) type Parameters = BTreeMap<String, String>;

/// A configuration of Postfix.
#[derive(Debug)]
pub(super) struct Config {
    /// All parameters. Defaults are those of the site's `compatibility_level`.
    values: Parameters,
    /// Postfix's own parameters, with their defaults. Other names are macros of the site.
    pub(super) defaults: Parameters,
    /// What `main.cf` sets.
    pub(super) written: Parameters,
    /// `None` if there is no `master.cf`.
    pub(super) services: Option<Vec<Service>>,
}

/// A line of `master.cf`.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: String,
    /// `inet`, `unix` or `pass`.
    pub(super) kind: String,
    pub(super) program: String,
    /// Its `-o` options.
    pub(super) overrides: Parameters,
}

impl Config {
    pub(super) fn read(programs: &Programs) -> anyhow::Result<Self> {
        let read = |option| programs.postconf(&[option]).map(|text| parameters(&text));
        let mut config = Self {
            values: read("-x")?,
            defaults: parameters(&programs.defaults()?),
            written: read("-nx")?,
            services: None,
        };
        config.values.insert("inet_interfaces".to_owned(), programs.interfaces()?);
        if programs.folder.join("master.cf").exists() {
            config.services =
                Some(programs.postconf(&["-Mx"])?.lines().filter_map(service).collect());
        }
        Ok(config)
    }

    /// The value of a parameter; empty if this version of Postfix does not have it.
    pub(super) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// The value of a parameter for a service.
    pub(super) fn of<'a>(&'a self, service: Option<&'a Service>, name: &str) -> &'a str {
        let own = service.and_then(|service| service.overrides.get(name));
        own.map_or_else(|| self.get(name), String::as_str)
    }

    /// The value of a parameter for the server that receives mail from the Internet.
    pub(super) fn of_server(&self, name: &str) -> &str {
        self.of(self.server(), name)
    }

    /// Whether a parameter that is a list has this word.
    pub(super) fn lists(&self, name: &str, word: &str) -> bool {
        words(self.get(name)).iter().any(|listed| listed.eq_ignore_ascii_case(word))
    }

    /// Whether `example.com` in this feature also matches subdomains. If not, `.example.com` does.
    pub(super) fn matches_subdomains(&self, feature: &str) -> bool {
        self.lists("parent_domain_matches_subdomains", feature)
    }

    pub(super) fn all_services(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().flatten()
    }

    /// The delivery agent of a transport.
    pub(super) fn transport(&self, name: &str) -> Option<&Service> {
        self.all_services().filter(|service| service.kind == "unix" && service.name == name).last()
    }

    /// The service on port 25, or else the first one that speaks SMTP.
    pub(super) fn listener(&self) -> Option<&Service> {
        let is_port_25 =
            |service: &&Service| matches!(service.name.rsplit(':').next(), Some("25" | "smtp"));
        self.listeners().find(is_port_25).or_else(|| self.listeners().next())
    }

    /// The services that accept SMTP connections.
    pub(super) fn listeners(&self) -> impl Iterator<Item = &Service> {
        self.all_services().filter(|service| {
            service.kind == "inet" && ["smtpd", "postscreen"].contains(&service.program.as_str())
        })
    }

    /// The `smtpd` that answers at [`Config::listener`].
    pub(super) fn server(&self) -> Option<&Service> {
        let listener = self.listener()?;
        if listener.program == "smtpd" {
            return Some(listener);
        }
        let name = self.of(Some(listener), "smtpd_service_name");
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

fn service(line: &str) -> Option<Service> {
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

/// The items of a list. Commas and white space separate them, except within braces.
pub(super) fn words(text: &str) -> Vec<&str> {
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

/// An item without the braces around it.
pub(super) fn unbraced(item: &str) -> &str {
    item.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).map_or(item, str::trim)
}

/// Whether the value of a switch is `yes`.
pub(super) fn is_yes(value: &str) -> bool {
    value.eq_ignore_ascii_case("yes")
}

/// The lines of a table's source, without comments, and with continuation lines joined.
pub(super) fn logical_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines().filter(|line| !matches!(line.trim().chars().next(), None | Some('#')))
    {
        match lines.last_mut() {
            Some(last) if line.starts_with(char::is_whitespace) => last.push_str(line),
            _ => lines.push(line.trim_start().to_owned()),
        }
    }
    lines
}
