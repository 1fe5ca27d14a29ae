//! NBD, iSCSI and NFS, each judged by programs that others wrote. The ignored tests are the long forms: `cargo xtask workloads --only gateways`.

mod gateways {
    mod commands;
    mod failover;
    mod guest;
    mod libiscsi;
    mod nbd;
    mod speed;

    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use weft_tests::cluster::Cluster;

    const CHAP_USER: &str = "host";
    const CHAP_SECRET: &str = "the-host-secret";

    fn make_image(cluster: &Cluster, name: &str, size_bytes: u64) {
        File::create(cluster.mount().join(name)).unwrap().set_len(size_bytes).unwrap();
    }

    fn write_chap_secrets(cluster: &Cluster, service: &str) {
        let path = cluster.files().join("secrets").join(service).join("chap.toml");
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let text = format!(
            "user = '{CHAP_USER}'\nsecret = '{CHAP_SECRET}'\ntarget_user = 'san'\ntarget_secret = 'the-target-secret'\n"
        );
        fs::write(&path, text).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o600))).unwrap();
    }
}
