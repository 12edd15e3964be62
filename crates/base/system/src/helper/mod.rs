//! The steps that all helper processes share: those that a node starts, and that keep running while it restarts.
//!
//! | step | in the node | in the helper |
//! |---|---|---|
//! | start | [`command`], [`spawn_detached`] | [`detach`], [`inherited_listener`] |
//! | find again | a connection to its socket, or [`AdoptedProcess`] | |
//! | pass descriptors | [`send_with_descriptor`], [`receive_with_descriptor`] | the same |
//! | give up root | | [`become_nobody`] |
//!
//! Each helper has a protocol and files of its own, which later versions have to keep: a new node adopts the helpers of the
//! old one. For a new helper, bind its socket in the node and pass the listener as its input. The node then never waits for the
//! socket, and a refused connection means that the helper has exited. Only a program that cannot take a listener, or that has to
//! be killed when it hangs, needs an [`AdoptedProcess`].

#[expect(unsafe_code, reason = "the compiler cannot check that a descriptor stays open")]
mod adopted;
pub mod cgroup;
mod descriptors;
#[expect(unsafe_code, reason = "inherited descriptors and namespaces have no safe form")]
mod isolation;
mod privileges;
#[expect(unsafe_code, reason = "signal masks have no safe form")]
pub mod signals;
mod spawn;

pub use self::adopted::AdoptedProcess;
pub use self::descriptors::{
    ReceivedBytes, inherited_listener, raise_descriptor_limit, receive_with_descriptor, send_with_descriptor,
};
pub use self::isolation::{close_inherited, detach, unshare};
pub use self::privileges::become_nobody;
pub use self::spawn::{DetachedChild, command, spawn_detached};
