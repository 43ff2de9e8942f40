//! Records in a directory or a bucket: uploads, backups, sweeps and restores, without a runtime.
