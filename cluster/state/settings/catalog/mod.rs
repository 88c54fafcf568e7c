//! Every fleet-wide setting, declared once: type, default, range, purpose and risks.
//!
//! To add a setting, declare it in the file of its subject, and read it with
//! [`Settings::get`](super::Settings::get). A new setting needs `since`, the cluster version of the
//! next release, and a new value of an existing setting needs `before`.

mod accepting;
mod delivering;
mod hosts;
mod people;

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

pub use accepting::{blacklist, callout, filter, outage, recipient, sender, smtp};
pub use delivering::{bounce, delivery, queue, return_path, spool};
pub use hosts::{cluster, host, mta_sts, mx, trace};
use ipnet::IpNet;
use mxfleet_util::duration::{DAY, SECOND, days};
pub use people::{console, customer, incident, service, site, source};

use super::declare::settings;
use super::dns_lists::DnsList;
use super::unknown_domain::UnknownDomain;
use super::{
    AuthenticatedMail, BlockScope, CopyRule, FilterFailure, FilterMode, Key, NonCustomerBounces,
    Phrases, QuarantineMode, Rate, ReportFrequency, Setting, SettingKind, TlsaMode,
};
use crate::{Route, Size};

const UP_TO_60_DAYS: SettingKind = SettingKind::Duration { min: SECOND, max: days(60) };

/// Every setting, in order of name.
pub static SETTINGS: LazyLock<Vec<&Setting>> = LazyLock::new(|| {
    let mut all = [accepting::ALL, delivering::ALL, hosts::ALL, people::ALL].concat();
    all.sort_by_key(|setting| setting.name);
    all
});
