//! The ingress of a revoada cluster: its routes, and the proxy on each node.
