//! Changes of domains: options are parsed, routes that lead back to the fleet are rejected.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mxfleet_cluster::settings::{CopyRule, FilterFailure, FilterMode, Value as _};
use mxfleet_cluster::{
    Clock, Domain, DomainChange, DomainCommand, FilterChange, FilterPolicy, RecipientChange,
    RecipientPolicy, RecipientsCommand, Request, ReturnPathCommand, Route, SenderRule, Server,
    SmtpChange, SmtpOptions, parse_duration_ms, random_id,
};

use super::super::protocol::{ApiError, CallOptions, Changed};
use super::super::{Admin, Answer, changed, domain_name, request, with_contact_warning};
use super::{DomainOptions, DomainSet, NewDomain, RecipientFile, ReturnPath, incidents};
use crate::base::smtp::address::domain_to_ascii;
use crate::base::system::clock;
use crate::delivery::route::FleetIdentity;
use crate::reports::bounce::verp;

/// The most invalid rows of an import in one error.
const ERRORS_MAX: usize = 20;

pub(super) async fn add(
    admin: &Admin,
    domain: &NewDomain,
    recipients: &RecipientFile,
    options: &CallOptions,
) -> Answer<Changed> {
    let domain = new_domain(admin, domain)?;
    let (name, entries) = (domain.name.clone(), recipients.parse(&domain.name)?);
    let customer = domain.customer.clone();
    let added = admin.change(DomainCommand::Add(domain), options).await?;
    let added = with_contact_warning(admin, &customer, added);
    let Some(entries) = entries else { return Ok(added) };
    let uploaded = upload(admin, &name, &entries, &options.next()).await;
    uploaded.map_err(|error| after("the domain was added, but not its recipient list", error))
}

/// Several changes are made one after the other; each is complete or not made at all.
pub(super) async fn set(admin: &Admin, set: &DomainSet, options: &CallOptions) -> Answer<Changed> {
    let name = domain_name(&set.name)?;
    let change = change(admin, &set.options)?;
    let entries = set.recipients.parse(&name)?;
    let mut options = options.clone();
    let mut done = None;
    if let Some(return_path) = set.return_path {
        done = Some(set_return_path(admin, &name, return_path, &options).await?);
        options = options.next();
    }
    if let Some(lifetime) = &set.queue_lifetime {
        done = Some(incidents::set_lifetime(admin, &name, lifetime, &options).await?);
        options = options.next();
    }
    let is_alone = done.is_none() && entries.is_none() && !set.no_recipients;
    if is_alone || change != DomainChange::default() {
        let set = DomainCommand::Set { name: name.clone(), change };
        done = Some(admin.change(set, &options).await?);
        options = options.next();
    }
    let listed = match entries {
        Some(entries) => upload(admin, &name, &entries, &options).await,
        None if set.no_recipients => {
            admin.change(RecipientsCommand::Remove { domain: name }, &options).await
        }
        None => return Ok(done.unwrap_or_default()),
    };
    match done {
        Some(_) => listed
            .map_err(|error| after("the domain was changed, but not its recipient list", error)),
        None => listed,
    }
}

/// The first domain with signed return paths needs a key.
async fn set_return_path(
    admin: &Admin,
    domain: &str,
    return_path: ReturnPath,
    options: &CallOptions,
) -> Answer<Changed> {
    let uses_verp = return_path == ReturnPath::Verp;
    if uses_verp {
        let key = verp::ensure(&admin.cluster).await;
        key.map_err(|error| ApiError::unavailable(error.to_string()))?;
    }
    admin
        .change(ReturnPathCommand::Set { domain: domain.to_owned(), verp: uses_verp }, options)
        .await
}

/// Replace the recipient list, which is sent in parts if it is long.
pub(super) async fn upload(
    admin: &Admin,
    domain: &str,
    entries: &[String],
    options: &CallOptions,
) -> Answer<Changed> {
    let clock: Clock = Arc::new(clock::wall_ms);
    let id = options.request_id.unwrap_or_else(random_id);
    let request = |command| Request { id, ..request(command, options) };
    Ok(changed(admin.cluster.set_recipients(domain, entries, id, &clock, request).await??))
}

/// Imports are sent in parts, so that no log entry is large.
pub(super) async fn stage(
    admin: &Admin,
    import: &str,
    part: u32,
    domains: &[NewDomain],
    options: &CallOptions,
) -> Answer<Changed> {
    let (import, domains) = (import_id(import)?, new_domains(admin, domains)?);
    let clock: Clock = Arc::new(clock::wall_ms);
    let staged = admin.cluster.stage_domains(import, part, domains, &options.actor, &clock).await;
    Ok(changed(staged??))
}

pub(super) fn import_id(text: &str) -> Result<u128, ApiError> {
    u128::from_str_radix(text, 16)
        .map_err(|_| ApiError::invalid("the ID of an import is a hexadecimal number"))
}

/// An error of a later change, with what was done before it.
fn after(done: &str, error: ApiError) -> ApiError {
    ApiError { error: format!("{done}: {}", error.error), ..error }
}

/// All domains, or the errors of all that are invalid.
fn new_domains(admin: &Admin, rows: &[NewDomain]) -> Result<Vec<Domain>, ApiError> {
    let state = admin.view();
    let read = |row: &NewDomain| {
        let domain = new_domain(admin, row)?;
        match state.customers().get(&domain.customer) {
            Some(_) => Ok(domain),
            None => Err(ApiError::not_found(format!(
                "{}: there is no customer {}",
                domain.name, domain.customer
            ))),
        }
    };
    let (mut domains, mut errors) = (Vec::new(), Vec::new());
    for row in rows {
        match read(row) {
            Ok(domain) => domains.push(domain),
            Err(error) => errors.push(error.error),
        }
    }
    if errors.is_empty() {
        return Ok(domains);
    }
    errors.truncate(ERRORS_MAX);
    Err(ApiError::invalid(errors.join("\n")))
}

fn new_domain(admin: &Admin, row: &NewDomain) -> Result<Domain, ApiError> {
    let name = domain_name(&row.name)?;
    if (FleetIdentity { own: &admin.own, fleet: &admin.view() }).is_named(&name) {
        return Err(ApiError::invalid(format!("{name} is a name of this fleet")));
    }
    let change = change(admin, &row.options).map_err(|error| after(&name, error))?;
    let (Some(customer), Some(route)) = (change.customer, change.route) else {
        return Err(ApiError::invalid(format!(
            "{name}: a new domain needs a customer and a route"
        )));
    };
    let recipients = change.recipients;
    let mut smtp = SmtpOptions::default();
    change.smtp.apply(&mut smtp);
    let mut filter = FilterPolicy::default();
    change.filter.apply(&mut filter);
    Ok(Domain {
        name,
        customer,
        route,
        tls: change.tls.unwrap_or_default(),
        connections_max: change.connections_max.flatten(),
        copies: change.copies.flatten(),
        smtp,
        recipients: RecipientPolicy {
            blacklist_off: recipients.blacklist_off.unwrap_or_default(),
            threshold: recipients.threshold.flatten(),
            window_ms: recipients.window_ms.flatten(),
            hold_ms: recipients.hold_ms.flatten(),
            verify: recipients.verify.unwrap_or_default(),
        },
        filter,
    })
}

fn change(admin: &Admin, options: &DomainOptions) -> Result<DomainChange, ApiError> {
    let blacklist_off = on_off("--blacklist", options.blacklist.as_deref())?.map(|on| !on);
    Ok(DomainChange {
        customer: options.customer.clone(),
        route: options.route.as_deref().map(|text| route(admin, text)).transpose()?,
        tls: options.tls.as_deref().map(str::parse).transpose().map_err(|error| invalid(&error))?,
        connections_max: options.connections_max.map(|count| (count != 0).then_some(count)),
        copies: options.copies.as_deref().map(copies).transpose()?,
        smtp: smtp(options)?,
        recipients: RecipientChange {
            blacklist_off,
            threshold: options.blacklist_threshold.map(unless_zero),
            window_ms: duration("--blacklist-window", options.blacklist_window.as_deref())?,
            hold_ms: duration("--blacklist-hold", options.blacklist_hold.as_deref())?,
            verify: options.verify.as_deref().map(str::parse).transpose()?,
        },
        filter: filter(options)?,
    })
}

fn copies(text: &str) -> Result<Option<CopyRule>, ApiError> {
    match text {
        "default" => Ok(None),
        rule => rule.parse().map(Some).map_err(ApiError::invalid),
    }
}

fn filter(options: &DomainOptions) -> Result<FilterChange, ApiError> {
    let word = |option: &str, text: &str| {
        ApiError::invalid(format!("{option} has no value `{}`", text.escape_debug()))
    };
    let mode = options.filter.as_deref().map(|text| match text {
        "default" => Ok(None),
        text => FilterMode::read(text).map(Some).ok_or_else(|| word("--filter", text)),
    });
    let on_failure = options.filter_failure.as_deref().map(|text| match text {
        "default" => Ok(None),
        text => FilterFailure::read(text).map(Some).ok_or_else(|| word("--filter-failure", text)),
    });
    let rules = [
        (&options.allow_senders, Some(SenderRule::Allow)),
        (&options.block_senders, Some(SenderRule::Block)),
        (&options.forget_senders, None),
    ];
    let senders = rules.into_iter().flat_map(|(senders, rule)| {
        senders.iter().map(move |sender| (sender.trim().to_ascii_lowercase(), rule))
    });
    Ok(FilterChange {
        mode: mode.transpose()?,
        on_failure: on_failure.transpose()?,
        tag_score: options.tag_score.as_deref().map(tenths).transpose()?,
        reject_score: options.reject_score.as_deref().map(tenths).transpose()?,
        senders: senders.collect(),
    })
}

/// A score in tenths; `None` for 0.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
fn tenths(score: &str) -> Result<Option<u32>, ApiError> {
    let score: Option<f64> = score.parse().ok().filter(|score| (0.0..=1000.0).contains(score));
    let score = score.ok_or_else(|| ApiError::invalid("a score is between 0 and 1000"))?;
    let tenths = (score * 10.0).round() as u32;
    Ok((tenths != 0).then_some(tenths))
}

fn smtp(options: &DomainOptions) -> Result<SmtpChange, ApiError> {
    let without = options.without.as_deref().map(str::parse).transpose();
    Ok(SmtpChange {
        without: without.map_err(|error| invalid(&error))?,
        xclient: on_off("--xclient", options.xclient.as_deref())?,
        proxy_protocol: on_off("--proxy-protocol", options.proxy_protocol.as_deref())?,
        client_certificate: on_off("--client-certificate", options.client_certificate.as_deref())?,
    })
}

fn on_off(option: &str, text: Option<&str>) -> Result<Option<bool>, ApiError> {
    match text {
        None => Ok(None),
        Some("on") => Ok(Some(true)),
        Some("off") => Ok(Some(false)),
        Some(_) => Err(ApiError::invalid(format!("{option} is `on` or `off`"))),
    }
}

/// 0 restores the fleet's setting.
fn unless_zero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

fn duration(option: &str, text: Option<&str>) -> Result<Option<Option<u64>>, ApiError> {
    let Some(text) = text else { return Ok(None) };
    match parse_duration_ms(text) {
        Some(ms) => Ok(Some(unless_zero(ms))),
        None => Err(ApiError::invalid(format!("{option} is a duration such as 90s, 4h or 5d"))),
    }
}

/// A route with its host names as A-labels, as DNS needs them.
fn to_ascii(route: &str) -> String {
    let mut ascii = String::new();
    for part in route.split_inclusive([',', '=', ':']) {
        let host = part.trim_end_matches([',', '=', ':']);
        ascii += &domain_to_ascii(host).map_or_else(|_| host.to_owned(), String::from);
        ascii += &part[host.len()..];
    }
    ascii
}

/// A route that does not lead back to the fleet.
fn route(admin: &Admin, text: &str) -> Result<Route, ApiError> {
    let route: Route = to_ascii(text).parse().map_err(|error| invalid(&error))?;
    let Route::Servers(servers) = &route else { return Ok(route) };
    let state = admin.view();
    let us = FleetIdentity { own: &admin.own, fleet: &state };
    match servers.iter().find_map(|server| Some((server, objection(us, server)?))) {
        Some((server, why)) => {
            Err(ApiError::invalid(format!("{server} cannot be a customer's server: {why}")))
        }
        None => Ok(route),
    }
}

/// Why a server cannot be a customer's server.
fn objection(us: FleetIdentity<'_>, server: &Server) -> Option<&'static str> {
    const LOOP: &str = "it is this fleet itself, so mail would loop";
    if us.is_named(&server.host) || server.host == "localhost" && !us.own.allow_loopback {
        return Some(LOOP);
    }
    let ip: IpAddr = server.host.parse().ok()?;
    if !us.own.may_be_a_server(ip) {
        return Some("it is not the address of another host");
    }
    us.is_reached_by(SocketAddr::new(ip, server.port)).then_some(LOOP)
}

fn invalid(error: &dyn Display) -> ApiError {
    ApiError::invalid(error.to_string())
}
