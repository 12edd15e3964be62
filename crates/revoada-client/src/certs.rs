//! The calls for the CA of the HTTPS API.
