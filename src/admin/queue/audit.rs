//! Describes changes of queued mail for the audit log.

use super::{QueueCall, Selection};

/// The maximum number of queue IDs that one audit record lists.
const IDS_MAX: usize = 10;

/// Formats `call` as the equivalent command line, or returns `None` if the call changes nothing.
pub(super) fn command_line(call: &QueueCall, host: Option<&str>) -> Option<String> {
    let (verb, selection) = match call {
        QueueCall::Summary(_)
        | QueueCall::List { .. }
        | QueueCall::Show { .. }
        | QueueCall::Text { .. }
        | QueueCall::Kept(_) => return None,
        QueueCall::Retry(selection) => ("retry", selection),
        QueueCall::Hold(selection) => ("hold", selection),
        QueueCall::Release(selection) => ("release", selection),
        QueueCall::Delete(selection) => ("delete", selection),
        QueueCall::Bounce(selection) => ("bounce", selection),
    };
    let Selection { ids, conditions, all, allow, as_listed } = selection;
    let mut text = format!("queue {verb}");
    ids.iter().take(IDS_MAX).for_each(|id| text += &format!(" {id}"));
    if ids.len() > IDS_MAX {
        text += &format!(" and {} more", ids.len() - IDS_MAX);
    }
    text += &conditions.to_cli_options();
    text.extend(host.into_iter().flat_map(|host| [" --host ", host]));
    if *all {
        text += " --all";
    }
    if *allow {
        text += " --allow";
    }
    if *as_listed {
        text += " --as-listed";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_recorded_as_a_command_line() {
        let conditions = super::super::Conditions::domain("acme.test".to_owned());
        let domain = Selection { conditions, ..Selection::default() };
        let delete = QueueCall::Delete(domain);
        let text = command_line(&delete, Some("mx2"));
        assert_eq!(text.as_deref(), Some("queue delete --domain acme.test --host mx2"));
        let ids = (0..12).map(|id| id.to_string()).collect();
        let hold = QueueCall::Hold(Selection { ids, ..Selection::default() });
        let text = command_line(&hold, None);
        assert_eq!(text.as_deref(), Some("queue hold 0 1 2 3 4 5 6 7 8 9 and 2 more"));
        assert_eq!(command_line(&QueueCall::Summary(super::super::Scope::default()), None), None);
    }
}
