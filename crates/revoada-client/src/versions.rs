//! The calls for the last versions of resources.
