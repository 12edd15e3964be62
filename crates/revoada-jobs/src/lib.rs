//! Jobs in a revoada cluster: the leader's scheduling loop, and the links to the agents.
