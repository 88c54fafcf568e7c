//! The reference of settings.

use mxfleet_state::settings::{SETTINGS, Setting, find};

use super::{assert_current, columns, heading, row, sentence};

const INTRODUCTION: &str = "\
# Settings

The whole fleet shares these values. `mxfleet settings set NAME VALUE` changes one on all hosts,
without a restart. Options of a single host are in its [configuration file](configuration.md).

## The settings that most fleets change
";

const USUAL: [(&str, &str); 8] = [
    ("Receive mail to postmaster and support", "service.domain service.operators"),
    ("Name the service for customers", "site.title site.url service.address filter.authserv_id"),
    ("Publish the console", "console.url"),
    (
        "Publish MX names with certificates",
        "mx.zone mx.dns_primary mx.dns_servers mx.acme_directory",
    ),
    ("Filter mail", "filter.dns_lists filter.rspamd filter.milters filter.dmarc"),
    ("Choose what is accepted", "smtp.message_size_max recipient.delimiter"),
    ("Choose how long mail and its records are kept", "queue.lifetime trace.retention"),
    ("Use a new host sooner", "delivery.address_notice"),
];

#[test]
fn the_page_of_settings_is_current() {
    let subject = |setting: &Setting| setting.name.split('.').next().unwrap();
    let groups = SETTINGS.chunk_by(|one, other| subject(one) == subject(other));
    let link = |group: &[&Setting]| format!("[{0}](#{0})", subject(group[0]));
    let mut page = INTRODUCTION.to_owned() + &columns(&["Task", "Settings"]);
    for (task, names) in USUAL {
        let link = |name| format!("[{name}](#{})", find(name).unwrap().name.replace('.', ""));
        page += &row(&[task, &names.split(' ').map(link).collect::<Vec<_>>().join(", ")]);
    }
    page += "\nThe others rarely need a change. All settings, by subject:\n";
    page += &(groups.clone().map(link).collect::<Vec<_>>().join(" |\n") + "\n");
    for group in groups {
        page += &heading(2, subject(group[0]));
        page.extend(group.iter().copied().map(section));
    }
    assert_current("settings", "cluster/state/settings/catalog/", &page);
}

fn section(setting: &Setting) -> String {
    let default = match setting.default {
        "" => "empty".to_owned(),
        value => format!("`{value}`"),
    };
    format!(
        "{}\n{}\n\n- **Default:** {default}\n- **Value:** {}\n- **Caution:** {}\n",
        heading(3, setting.name),
        sentence(setting.about),
        sentence(&setting.kind.to_string()),
        sentence(setting.caution),
    )
}
