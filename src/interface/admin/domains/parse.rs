//! Reads the values of a domain from text. `None` stands for the default.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use mxfleet_cluster::settings::Value;
use mxfleet_cluster::{Route, Server, parse_duration_ms};

use super::super::Answer;
use super::super::protocol::ApiError;
use crate::base::smtp::address::domain_to_ascii;
use crate::delivery::route::FleetIdentity;

/// A value whose type has a default.
pub(super) fn or_default<T: FromStr<Err: Display> + Default>(text: Option<&String>) -> Answer<T> {
    text.map_or_else(|| Ok(T::default()), |text| text.parse().map_err(|error| invalid(&error)))
}

/// One of `words`, which overrides a setting.
pub(super) fn word<T: for<'a> Value<Out<'a> = T>>(
    text: Option<&String>,
    words: &str,
) -> Answer<Option<T>> {
    let Some(text) = text.filter(|text| *text != "default") else { return Ok(None) };
    let why =
        || ApiError::invalid(format!("`{}` is not {words} or `default`", text.escape_debug()));
    T::read(text).map(Some).ok_or_else(why)
}

/// Milliseconds; `None` for 0.
pub(super) fn duration(text: Option<&String>) -> Answer<Option<u64>> {
    let Some(text) = text else { return Ok(None) };
    let why = || format!("`{}` is not a duration such as 90s, 4h or 5d", text.escape_debug());
    let ms = parse_duration_ms(text).ok_or_else(|| ApiError::invalid(why()))?;
    Ok((ms != 0).then_some(ms))
}

/// A score in tenths; `None` for 0.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
pub(super) fn tenths(score: Option<&String>) -> Answer<Option<u32>> {
    let Some(score) = score else { return Ok(None) };
    let score: Option<f64> = score.parse().ok().filter(|score| (0.0..=1000.0).contains(score));
    let score = score.ok_or_else(|| ApiError::invalid("a score is between 0 and 1000"))?;
    let tenths = (score * 10.0).round() as u32;
    Ok((tenths != 0).then_some(tenths))
}

/// Whether the return path is signed.
pub(super) fn is_verp(text: Option<&String>) -> Answer<bool> {
    match text.map(String::as_str) {
        None | Some("plain") => Ok(false),
        Some("verp") => Ok(true),
        Some(_) => Err(ApiError::invalid("the return path is `plain` or `verp`")),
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
pub(super) fn route(us: FleetIdentity<'_>, text: &str) -> Answer<Route> {
    let route: Route = to_ascii(text).parse().map_err(|error| invalid(&error))?;
    if let Route::MxOf { name, .. } = &route
        && us.is_named(name)
    {
        return Err(ApiError::invalid(format!("{name} is this fleet itself, so mail would loop")));
    }
    let Route::Servers(servers) = &route else { return Ok(route) };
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
