//! A configuration of Postfix with all its tables, and the names that occur in them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::Context as _;

use super::address::{AddressRules, split_address};
use super::config::{Config, split_list};
use super::load::Loader;
use super::notes::{Notes, Place, Risk};
use super::restrictions::Restrictions;
use super::step::Subject;
use super::table::{Content, DomainList, Maps, Table};

/// An address class of Postfix, such as the relay domains (see its `ADDRESS_CLASS_README`).
#[derive(Debug)]
pub(super) struct AddressClass {
    pub(super) domains: DomainList,
    /// The parameter that names the transport of the class, or `None` for virtual alias domains,
    /// which have no transport.
    pub(super) transport: Option<&'static str>,
    /// The tables of valid recipients. If there is no table, all recipients are valid.
    pub(super) recipients: Maps,
    /// The tables of `recipients` except for directories and databases, which need not be queried
    /// for each name.
    pub(super) recipients_in_files: Maps,
}

/// The tables of one stage of recipient rewriting, such as `virtual_alias_maps`.
#[derive(Debug)]
pub(super) struct Rewriting {
    pub(super) maps: Maps,
    /// Whether an address extension that the key did not match is added to the result
    /// (`propagate_unmatched_extensions`).
    pub(super) keeps_extension: bool,
    /// Whether the rewriting applies to envelope recipients. The keys of its tables are valid
    /// recipients either way.
    pub(super) changes_envelope: bool,
}

/// A Postfix configuration with all the tables that decide what happens to a recipient.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) config: Config,
    pub(super) addresses: AddressRules,
    /// The domain in Postfix's parameter `myorigin`.
    pub(super) origin: String,
    /// The address classes, in the order in which Postfix searches them for a domain. The local
    /// class is first.
    pub(super) classes: Vec<AddressClass>,
    /// The stages of recipient rewriting, in the order in which Postfix applies them.
    pub(super) rewritings: Vec<Rewriting>,
    pub(super) transports: Maps,
    pub(super) relocated: Maps,
    pub(super) restrictions: Restrictions,
    /// The tables of each value that `smtp_tls_policy_maps` has in any service.
    pub(super) tls_policies: BTreeMap<String, Maps>,
    /// The port of each name in `/etc/services`.
    pub(super) ports: BTreeMap<String, u16>,
    /// The lookup tables that matter to a relay, which excludes the tables of local users.
    tables: Vec<Rc<Table>>,
}

/// The domains and local parts that occur as keys in the tables of a site.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// The local parts that occur in the tables, by domain.
    pub(super) domains: BTreeMap<String, BTreeSet<String>>,
    /// Local parts with an entry for all domains.
    pub(super) everywhere: BTreeSet<String>,
    /// Local parts with an entry for local domains.
    pub(super) local: BTreeSet<String>,
}

impl Site {
    pub(super) fn read(config: Config, loader: &mut Loader<'_>) -> anyhow::Result<Self> {
        let mut classes = Vec::new();
        for (name, transport, recipients) in [
            ("mydestination", Some("local_transport"), ""),
            ("virtual_alias_domains", None, ""),
            ("virtual_mailbox_domains", Some("virtual_transport"), "virtual_mailbox_maps"),
            ("relay_domains", Some("relay_transport"), "relay_recipient_maps"),
        ] {
            let parent_matches = (name == "relay_domains").then(|| config.matches_subdomains(name));
            let domains = loader.domain_list(name, config.get(name), parent_matches)?;
            classes.push(AddressClass::new(
                domains,
                transport,
                loader.maps(config.get_for_smtpd(recipients)),
            ));
        }
        let rewritings = ["recipient_canonical", "canonical", "virtual_alias"].map(|name| {
            let feature = if name == "virtual_alias" { "virtual" } else { "canonical" };
            Rewriting {
                maps: loader.maps(config.get(&format!("{name}_maps"))),
                keeps_extension: config.list_contains("propagate_unmatched_extensions", feature),
                changes_envelope: feature == "virtual"
                    || config.list_contains(&format!("{name}_classes"), "envelope_recipient"),
            }
        });
        let services = config.all_services().map(Some).chain([None]);
        let policies =
            services.map(|service| config.get_for_service(service, "smtp_tls_policy_maps"));
        let tls_policies = policies.map(|value| (value.to_owned(), loader.maps(value))).collect();
        let transports = loader.maps(config.get("transport_maps"));
        let relocated = loader.maps(config.get("relocated_maps"));
        let restrictions = Restrictions::new(&config, |table| loader.maps(table));
        // The default tables of local users exist on few hosts, and matter on fewer.
        let tables = loader.tables();
        let AddressClass { domains, transport, .. } = classes.remove(0);
        let users = loader.maps(config.get_for_smtpd("local_recipient_maps"));
        classes.insert(0, AddressClass::new(domains, transport, users));
        Ok(Self {
            addresses: AddressRules::new(&config),
            origin: origin(config.get("myorigin"))?,
            rewritings: rewritings.into(),
            ports: ports(),
            config,
            classes,
            transports,
            relocated,
            restrictions,
            tls_policies,
            tables,
        })
    }

    pub(super) fn names(&self) -> Names {
        let mut names = Names::default();
        let lists = self.classes.iter().flat_map(|class| &class.domains.items);
        let access =
            self.restrictions.tables.iter().filter(|((of, _), _)| *of == Subject::Recipient);
        let with_domains = lists.map(|(_, maps)| maps).chain(access.map(|(_, maps)| maps));
        for maps in with_domains.chain([&self.transports]) {
            maps.visit(|_, key, _| names.add(key));
        }
        let recipients = self.classes.iter().map(|class| &class.recipients);
        let rewritings = self.rewritings.iter().map(|rewriting| &rewriting.maps);
        for maps in recipients.chain(rewritings).chain([&self.relocated]) {
            maps.visit(|_, key, _| match key.contains('@') {
                true => names.add(key),
                false => drop(names.local.insert(key.to_owned())),
            });
        }
        names
    }

    /// Adds a note for each table whose entries may be incomplete or out of date.
    ///
    /// # Errors
    /// Fails if a table cannot be read, because any of its entries could change any answer.
    pub(super) fn check_tables(&self, notes: &mut Notes) -> anyhow::Result<()> {
        let access: Vec<_> = self.restrictions.tables.values().flat_map(Maps::members).collect();
        for table in &self.tables {
            if let Some(why) = table.queried().and_then(|queried| queried.failure.take()) {
                anyhow::bail!("cannot read the table {}: {why}", table.name);
            }
            notes.extend(table.warning.clone());
            if matches!(table.content, Content::Queried(_) | Content::Static(_)) {
                let is_access = access.iter().any(|other| Rc::ptr_eq(other, table));
                notes.insert(Place::new("tables", &table.name).note(
                    if is_access { Risk::Other } else { Risk::Mail },
                    "the table cannot be listed, so only its answers for known names are converted",
                ));
            }
        }
        Ok(())
    }
}

impl AddressClass {
    fn new(domains: DomainList, transport: Option<&'static str>, recipients: Maps) -> Self {
        let mut files = recipients.members();
        files.retain(|table| table.queried().is_none_or(|queried| queried.has_patterns));
        Self { domains, transport, recipients, recipients_in_files: Maps(files) }
    }
}

impl Names {
    fn add(&mut self, key: &str) {
        let key = key.to_lowercase();
        let (local, domain) = split_address(&key);
        let users = match domain.trim_start_matches('.') {
            "*" => return,
            "" => &mut self.everywhere,
            domain => self.domains.entry(domain.to_owned()).or_default(),
        };
        users.extend(Some(local.to_owned()).filter(|local| !local.is_empty()));
    }
}

/// Returns the domain that a value of `myorigin` stands for. On Debian, the value may be the path
/// of a file that contains the domain.
fn origin(value: &str) -> anyhow::Result<String> {
    let text = match value.starts_with('/') {
        true => std::fs::read_to_string(value)
            .with_context(|| format!("myorigin: cannot read {value}"))?,
        false => value.to_owned(),
    };
    Ok(split_list(&text).first().map(|name| name.to_lowercase()).unwrap_or_default())
}

/// Returns the TCP port of each name in `/etc/services`. Small containers lack that file, so the
/// usual mail ports are built in; next hops with other port names are then reported as invalid.
fn ports() -> BTreeMap<String, u16> {
    let usual = "smtp 25/tcp\nsmtps 465/tcp submissions\nsubmission 587/tcp\n".to_owned();
    let text = usual + &std::fs::read_to_string("/etc/services").unwrap_or_default();
    let mut ports = BTreeMap::new();
    for line in text.lines() {
        let names = split_list(line.split('#').next().unwrap_or_default());
        if let Some(Ok(port)) = names.iter().find_map(|n| n.strip_suffix("/tcp")).map(str::parse) {
            ports.extend(names.into_iter().map(|name| (name.to_owned(), port)));
        }
    }
    ports
}
