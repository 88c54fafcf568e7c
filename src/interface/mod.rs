//! How people and programs reach a node: the admin socket, the web console with the HTTP API, and
//! the public site.

pub mod admin;
pub mod console;
pub mod http;
pub mod site;
pub(crate) mod web;
