//! What a replicated table implements, and the macro that declares all tables.
//!
//! CONTRIBUTING.md shows a complete example of a new table.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::parts::{Reader, Writer};
use crate::{CommandResult, RowKey, State};

/// A replicated table, or a field of one. Most tables get the first two methods from
/// [`save_fields`]. Only a table with derived data, such as an index, writes them by hand.
pub(crate) trait Table {
    /// Writes the table to a snapshot. Equal tables must write equal bytes.
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()>;

    /// Reads into an empty table what [`Self::save`] has written, in the same order.
    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()>;

    /// Deletes the rows that have expired. This runs about once a minute.
    fn expire(_state: &mut State)
    where
        Self: Sized,
    {
    }

    /// Moves the rows of the table that this one succeeds into it. This runs once, in the log entry
    /// that raises the cluster version to the table's `since`. From then on, the commands of the
    /// former table must change this one, since they may have been proposed before.
    fn convert(_state: &mut State)
    where
        Self: Sized,
    {
    }

    /// Deletes what the table knows about a domain that is removed or goes to another customer, so
    /// that the next owner sees none of it.
    fn forget_domain(&mut self, _domain: &str) {}

    /// Deletes what the table knows about a customer that is removed.
    fn forget_customer(&mut self, _customer: &str) {}
}

/// The commands of one table.
pub(crate) trait TableCommand {
    /// Applies the command. A refused command must change nothing, so one with several steps uses
    /// [`State::all_or_nothing`].
    fn apply(&self, state: &mut State) -> CommandResult;

    /// Returns the command as a command line for the audit log, or `None` for changes that nodes
    /// make automatically.
    fn summary(&self) -> Option<String> {
        None
    }

    /// Returns whether the command only applies other commands.
    fn is_compound(&self) -> bool {
        false
    }

    /// Returns the row whose version a request may expect.
    fn row(&self) -> Option<RowKey<'_>> {
        None
    }

    /// Returns the cluster version that the texts in the command need. A `Since` counts by itself.
    fn since(&self) -> u16 {
        0
    }
}

/// Implements [`Table::save`] and [`Table::load`] for a struct whose fields are tables.
macro_rules! save_fields {
    ($($field:tt),+) => {
        fn save(&self, out: &mut $crate::parts::Writer<'_>) -> std::io::Result<()> {
            // This fails to compile if a field is not listed.
            let Self { $($field: _),+ } = self;
            $(self.$field.save(out)?;)+
            Ok(())
        }

        fn load(&mut self, input: &mut $crate::parts::Reader<'_>) -> std::io::Result<()> {
            $(self.$field.load(input)?;)+
            Ok(())
        }
    };
}

/// Implements [`Table::save`] and [`Table::load`] for a value that is small enough for one part.
macro_rules! save_whole {
    () => {
        fn save(&self, out: &mut $crate::parts::Writer<'_>) -> std::io::Result<()> {
            out.rows([self])
        }

        fn load(&mut self, input: &mut $crate::parts::Reader<'_>) -> std::io::Result<()> {
            input.rows(|value| *self = value)
        }
    };
}

impl Table for u64 {
    save_whole!();
}

impl Table for UnixTime {
    save_whole!();
}

impl<K, V> Table for Arc<BTreeMap<K, V>>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.iter())
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row: (K, V)| Arc::make_mut(self).extend([row]))
    }
}

impl<T: Clone + Serialize + DeserializeOwned> Table for Arc<Vec<T>> {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.iter())
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row| Arc::make_mut(self).push(row))
    }
}

/// One line of [`tables`].
pub(crate) struct Declaration {
    /// Identifies the table in a snapshot.
    pub(crate) number: u16,
    pub(crate) name: &'static str,
    /// The cluster version that the table and its commands need, or 0.
    pub(crate) since: u16,
    pub(crate) get: fn(&State) -> &dyn Table,
    pub(crate) get_mut: fn(&mut State) -> &mut dyn Table,
    pub(crate) expire: fn(&mut State),
    pub(crate) convert: fn(&mut State),
}

/// Declares `State` with a field for each table, `Command` with a variant for each type of
/// commands, and the list `TABLES`. A line has this form:
///
/// ```text
/// NUMBER FIELD [since VERSION]: TYPE [, VARIANT(COMMAND)]...;
/// ```
macro_rules! tables {
    (
        $(#[$state_doc:meta])* pub struct State { $($other_fields:tt)* }
        $(#[$command_doc:meta])* pub enum Command { $($other_variants:tt)* }
        $($number:literal $field:ident $(since $since:literal)?: $table:ty
            $(, $variant:ident($command:ty))*;)*
    ) => {
        $(#[$state_doc])*
        #[derive(Debug, Clone, Default)]
        pub struct State {
            $($field: $table,)*
            $($other_fields)*
        }

        $(#[$command_doc])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Command {
            $($other_variants)*
            $($($variant($command),)*)*
        }

        impl Command {
            /// Returns the number of the table that the command belongs to, and its content.
            fn of_table(&self) -> Option<(u16, &dyn table::TableCommand)> {
                match self {
                    $($(Self::$variant(command) => Some(($number, command)),)*)*
                    _ => None,
                }
            }
        }

        $($(impl From<$command> for Command {
            fn from(command: $command) -> Self {
                Self::$variant(command)
            }
        })*)*

        const TABLES: &[table::Declaration] = &[$(table::Declaration {
            number: $number,
            name: stringify!($field),
            since: 0 $(+ $since)?,
            get: |state| &state.$field,
            get_mut: |state| &mut state.$field,
            expire: <$table as table::Table>::expire,
            convert: <$table as table::Table>::convert,
        }),*];
    };
}

pub(crate) use {save_fields, save_whole, tables};
