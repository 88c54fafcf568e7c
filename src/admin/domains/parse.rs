//! Reads the route of a domain from text.

use std::net::{IpAddr, SocketAddr};

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_delivery::route::FleetIdentity;
use mxfleet_state::{Route, RouteError, Server};

use super::super::Answer;
use super::super::protocol::ApiError;

/// Converts the host names in `route` to A-labels, as DNS needs them.
fn to_ascii(route: &str) -> String {
    let mut ascii = String::new();
    for part in route.split_inclusive([',', '=', ':']) {
        let host = part.trim_end_matches([',', '=', ':']);
        ascii += &domain_to_ascii(host).map_or_else(|_| host.to_owned(), String::from);
        ascii += &part[host.len()..];
    }
    ascii
}

/// Parses a route, and refuses it if it leads back to the fleet.
pub(super) fn route(us: FleetIdentity<'_>, text: &str) -> Answer<Route> {
    let route: Route =
        to_ascii(text).parse().map_err(|why: RouteError| ApiError::invalid(why.to_string()))?;
    if let Route::MxOf { name, .. } = &route
        && us.is_named(name)
    {
        return Err(ApiError::invalid(format!("{name} is this fleet itself, so mail would loop")));
    }
    let Route::Servers(servers) = &route else { return Ok(route) };
    match servers.iter().find_map(|server| Some((server, why_unusable(us, server)?))) {
        Some((server, why)) => {
            Err(ApiError::invalid(format!("{server} cannot be a customer's server: {why}")))
        }
        None => Ok(route),
    }
}

/// Returns why `server` cannot be a customer's server, or `None` if it can.
fn why_unusable(us: FleetIdentity<'_>, server: &Server) -> Option<&'static str> {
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
