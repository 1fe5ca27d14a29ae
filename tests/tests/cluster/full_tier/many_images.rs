//! Commands on a cluster with many nodes and images.
