//! The process that serves one copy of a mirrored volume.
