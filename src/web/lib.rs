//! The web interfaces: the operators' console with the HTTP API, and the public site.
//!
//! **Invariant:** a page reaches the replicated state, the queues and other hosts only by calls to
//! the [`Backend`](mxfleet_admin::backend::Backend), which checks the rights of each. `tests/tidy`
//! enforces that.
//!
//! # Example
//!
//! The entry points are [`console::Console::router`] and [`site::Site::router`]. A node serves each
//! of them on a listener of its own.
//!
//! ```
//! use std::sync::Arc;
//! use mxfleet_admin::backend::Backend;
//! use mxfleet_admin::http::public::{Endpoint, Health, serve_public};
//! use mxfleet_base::config::{ConsoleAccess, Limits};
//! use mxfleet_web::Logo;
//! use mxfleet_web::console::Console;
//! use tokio_util::sync::CancellationToken;
//!
//! async fn serve_console(
//!     backend: Backend,
//!     endpoint: Endpoint,
//!     health: Health,
//!     limits: Arc<Limits>,
//!     stop: CancellationToken,
//! ) {
//!     let pages = Console::new(backend, ConsoleAccess::default()).router(Logo::default());
//!     serve_public(endpoint, pages, health, limits, stop).await;
//! }
//! ```

mod components;
pub mod console;
mod shared;
pub mod site;

pub use components::{Logo, interval_label, stats_gaps};
