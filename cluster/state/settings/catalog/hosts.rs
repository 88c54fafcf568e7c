//! Settings of hosts, their MX names and their records.

super::settings! {
    /// Settings of the Raft cluster.
    cluster {
        VOTERS_MAX: u64 {
            name: "cluster.voters_max", default: "5",
            kind: SettingKind::Count { min: 1, max: 7 },
            about: "maximum number of voters; the other nodes are learners and replace lost voters",
            caution: "too low: the loss of one node blocks changes; too high: changes are slower",
        }
    }

    /// Settings for the detection of lost hosts.
    host {
        LOST_AFTER: Duration {
            name: "host.lost_after", default: "30s",
            // The minimum gives a host that is cut off the few seconds that it needs to notice its
            // isolation.
            kind: SettingKind::Duration { min: Duration::from_secs(10), max: DAY },
            about: "how long a host must be unreachable from all other hosts before they deliver \
                    their copies of its queued mail",
            caution: "too low: mail moves whenever a host restarts; too high: mail waits longer \
                      after the loss of a host",
        }
    }

    /// Settings of the MTA-STS policies (RFC 8461) that the fleet hosts for customers.
    mta_sts {
        MAX_AGE: Duration {
            name: "mta_sts.max_age", default: "7d",
            kind: SettingKind::Duration { min: SECOND, max: days(365) },
            about: "how long senders may cache a hosted MTA-STS policy",
            caution: "too low: an attacker who blocks the policy for this long turns it off; too \
                      high: customers with a policy wait this long for new MX names",
        }
        WILDCARD: str {
            name: "mta_sts.wildcard", default: "off", kind: SettingKind::Choice(&["on", "off"]),
            about: "whether hosted MTA-STS policies allow all hosts in the domains of the MX \
                    names, such as *.mx.relay.example, so that new names there need no wait",
            caution: "`on`: senders trust any host with a certificate for a name in these domains, \
                      so keep other hosts out of them",
        }
    }

    /// Settings of MX names, their DNS records and certificates.
    mx {
        ACME_DIRECTORY: Option<&'static str> {
            name: "mx.acme_directory", default: "", kind: SettingKind::Url,
            about: "ACME directory (RFC 8555) that issues certificates for MX names with DNS-01 \
                    challenges; setting it accepts the issuer's terms of service",
            caution: "when set, a new MX name is published only after it has a certificate, even \
                      if the issuer is down; when empty, add certificates with `mxfleet name cert \
                      add`",
        }
        DNS_PRIMARY: Option<SocketAddr> {
            name: "mx.dns_primary", default: "",
            kind: SettingKind::Servers { max: 1 },
            about: "name server that accepts dynamic updates (RFC 2136) of mx.zone, as \
                    address:port",
            caution: "hosts with the option dns.command use that instead; with neither, publish \
                      the output of `mxfleet name zone` yourself",
        }
        DNS_SERVERS: Vec<SocketAddr> {
            name: "mx.dns_servers", default: "",
            kind: SettingKind::Servers { max: 16 },
            about: "all authoritative name servers of mx.zone, as address:port,...; a change \
                    counts as published when all of them return it",
            caution: "if one is missing here, a name can count as moved while that server still \
                      returns the old address",
        }
        FAILOVER_AFTER: Option<Duration> {
            name: "mx.failover_after", default: "15m",
            kind: SettingKind::DurationOrOff { min: SECOND, max: days(7) },
            about: "how long a host must be lost or failing before its MX names move to other \
                    hosts; they return when it has been healthy for twice this time",
            caution: "too low: names move whenever a machine reboots; too high or `off`: senders \
                      try the lost host first, and mail is delayed",
        }
        NAMES_PER_CUSTOMER: u64 {
            name: "mx.names_per_customer", default: "2",
            kind: SettingKind::Count { min: 1, max: 8 },
            about: "MX names that a new customer is assigned",
            caution: "too low: the failure of one host stops a customer's mail; too high: long MX \
                      record sets",
        }
        SURVEY_INTERVAL: Duration {
            name: "mx.survey_interval", default: "1h",
            kind: SettingKind::Duration { min: SECOND, max: days(7) },
            about: "how often the MX records of all domains are checked",
            caution: "too low: load on name servers; too high: customers who have changed their \
                      records still count as pending",
        }
        TLSA: TlsaMode {
            name: "mx.tlsa", default: "ignore",
            kind: SettingKind::Choice(TlsaMode::WORDS),
            about: "TLSA records (RFC 7672) for MX names: `ignore` leaves them alone, `publish` \
                    creates them from the fleet's certificates, `remove` deletes them",
            caution: "`publish` requires a signed zone (DNSSEC); hosts must not use certificate \
                      files with other keys, or senders will not deliver to them",
        }
        TRAFFIC_INTERVAL: Duration {
            name: "mx.traffic_interval", default: "5m",
            kind: SettingKind::Duration { min: SECOND, max: DAY },
            about: "how often a node reports the traffic of each customer",
            caution: "too low: needless log entries; too high: rebalancing uses old figures",
        }
        TTL: Duration {
            name: "mx.ttl", default: "1h",
            kind: SettingKind::Duration { min: SECOND, max: days(7) },
            about: "TTL of the address records of MX names",
            caution: "too low: more load on name servers; too high: after the loss of a host, \
                      senders try its address for longer",
        }
        TTL_DURING_MOVE: Duration {
            name: "mx.ttl_during_move", default: "1m",
            kind: SettingKind::Duration { min: SECOND, max: DAY },
            about: "TTL of the address records shortly before and after an MX name moves to \
                    another host",
            caution: "too low: load on name servers during a move; too high: moves take longer",
        }
        UNUSED_AFTER: Duration {
            name: "mx.unused_after", default: "3d", kind: UP_TO_60_DAYS,
            about: "a retiring MX name counts as used until no mail has arrived through it, and no \
                    MX record has had it, for this long",
            caution: "below the TTL of customers' MX records: senders that have cached them return \
                      mail; too high: names are retired late",
        }
        ZONE: Option<&'static str> {
            name: "mx.zone", default: "", kind: SettingKind::DomainName,
            about: "DNS zone of the MX names",
            caution: "required before you can add MX names; cannot be changed while there are any",
        }
    }

    /// Settings of the trace, which records what happened to each message.
    trace {
        RETENTION: Duration {
            name: "trace.retention", default: "30d",
            kind: SettingKind::Duration { min: DAY, max: days(400) },
            about: "how long each host keeps the records that `mxfleet trace` searches",
            caution: "too low: questions about older mail cannot be answered; too high: data about \
                      people is kept longer than necessary",
        }
    }
}
