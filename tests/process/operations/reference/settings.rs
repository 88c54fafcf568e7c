//! The reference of settings.

use mxfleet_cluster::settings::{SETTINGS, Setting};

use super::{assert_current, heading, sentence};

const INTRODUCTION: &str = "\
# Settings

The whole fleet shares these values. `mxfleet settings set NAME VALUE` changes one on all hosts,
without a restart. Options of a single host are in its [configuration file](configuration.md).

";

#[test]
fn the_page_of_settings_is_current() {
    let subject = |setting: &Setting| setting.name.split('.').next().unwrap();
    let groups = SETTINGS.chunk_by(|one, other| subject(one) == subject(other));
    let link = |group: &[&Setting]| format!("[{0}](#{0})", subject(group[0]));
    let mut page = INTRODUCTION.to_owned();
    page += &(groups.clone().map(link).collect::<Vec<_>>().join(" |\n") + "\n");
    for group in groups {
        page += &heading(2, subject(group[0]));
        page.extend(group.iter().copied().map(section));
    }
    assert_current("settings", "cluster/src/state/settings/catalog/", &page);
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
