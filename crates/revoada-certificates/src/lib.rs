//! Certificates for revoada's ingress: from an ACME CA, a local CA or a Secret.
