//! Who may do what: users, tokens, logins, CAs, the audit log, and the admission of machines.

pub mod api_token;
pub mod audit;
pub mod can;
pub mod certs;
pub mod context;
pub mod join_token;
pub mod login;
pub mod permissions;
pub mod token;
pub mod trust;
pub mod user;
pub mod witness;
