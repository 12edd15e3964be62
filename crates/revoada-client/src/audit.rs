//! The calls that read the audit logs.
