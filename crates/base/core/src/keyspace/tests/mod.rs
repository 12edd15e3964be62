//! Tests of the keyspace against a model that stores every state, and of the cases that the model does not cover.

mod codec;
mod model;
mod observe;
mod properties;
mod semantics;
