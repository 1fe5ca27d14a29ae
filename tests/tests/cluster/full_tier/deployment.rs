//! Deploying and upgrading Debian machines over ssh.
