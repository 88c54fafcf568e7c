//! The operator's own templates, which are files on each host.
//!
//! A template is code that runs in the node, so only root may write these files. They are read for
//! each notification, and so a change needs no reload.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mxfleet_base::system::text_file;
use mxfleet_util::block_in_place;

use super::template::TemplateError;
use super::{Draft, MailError, Notification, NotificationKind, examples};

/// The templates of this host: the files `NAME.txt` in a folder, and otherwise the built-in ones.
#[derive(Debug, Clone, Default)]
pub struct Templates {
    /// The option `notifications.template_dir`.
    pub dir: Option<PathBuf>,
}

impl Templates {
    /// Returns the file that replaces the built-in template of `kind`, if there is one. A file that
    /// cannot be examined counts as present, so that its error is reported.
    pub fn file(&self, kind: NotificationKind) -> Option<PathBuf> {
        let path = self.dir.as_ref()?.join(format!("{}.txt", kind.name()));
        block_in_place(|| path.try_exists()).unwrap_or(true).then_some(path)
    }

    /// Renders a notification with its file, or with the built-in template if it has none.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or if the template fails with the variables of `draft`.
    pub fn fill(&self, draft: &Draft) -> Result<Notification, TemplateError> {
        let Some(path) = self.file(draft.kind) else {
            return draft.fill(draft.kind.built_in_template());
        };
        let filled = match block_in_place(|| read(&path)) {
            Ok(template) => draft.fill(&template),
            Err(error) => Err(TemplateError::new(None, error.to_string())),
        };
        filled.map_err(|error| TemplateError { file: Some(path), ..error })
    }

    /// Renders a notification like [`Self::fill`], but falls back to the built-in template if the
    /// file fails. A notification in English is better than none.
    ///
    /// # Errors
    ///
    /// Returns [`MailError::Template`] if the built-in template fails.
    pub fn notification(&self, draft: &Draft) -> Result<Notification, MailError> {
        let error = match self.fill(draft) {
            Ok(notification) => return Ok(notification),
            Err(error) => error,
        };
        // The reason is not logged, because it may quote a login link.
        tracing::warn!(
            "{}: the template fails, so the built-in text is sent; `mxfleet notification preview \
             {} --customer {}` shows why",
            error.place(),
            draft.kind.name(),
            draft.variables.customer_id,
        );
        draft.fill(draft.kind.built_in_template()).map_err(|_| MailError::Template(draft.kind))
    }

    /// Returns a message if the folder is missing, and for each file that fails with example data.
    pub fn problems(&self) -> Vec<String> {
        let Some(dir) = &self.dir else { return Vec::new() };
        if let Err(error) = std::fs::read_dir(dir) {
            return vec![format!("notifications.template_dir: {}: {error}", dir.display())];
        }
        let errors = NotificationKind::all().filter_map(|it| self.fill(&examples::draft(it)).err());
        errors.map(|error| error.to_string()).collect()
    }
}

/// Reads a template, unless every user of the host can change or replace it.
fn read(file: &Path) -> io::Result<String> {
    for path in file.ancestors().take(2) {
        if std::fs::metadata(path)?.permissions().mode() & 0o002 != 0 {
            let path = path.display();
            return Err(io::Error::other(format!("everybody can write {path}; run `chmod o-w`")));
        }
    }
    text_file::read(file)
}
