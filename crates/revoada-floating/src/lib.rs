//! A floating address: one node holds it, and announces it by ARP or NDP.
