//! Guards and process trees in cgroups that each test makes for itself.

mod place;
mod processes;
mod survival;
