//! Users, their logins and permissions, and the record of what they did.

mod audit;
mod ca;
mod login;
mod revocation;
mod users;
mod versions;
