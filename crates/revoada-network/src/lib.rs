//! The network between the containers of a revoada cluster: each node's switch, its keys and its checks.
