//! An import from an etcd that only client certificates protect. A node stands in for etcd.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_fails_if_only_its_source_requires_a_client_certificate() {
    let start = async |client_auth: &str| {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let node = cluster.node_mut(1);
        let pki = Pki::new(node.address.ip());
        node.write_config(&[(1, node.address)], &pki.toml("n1"));
        node.set_environment("D_ENGINE__TLS__CLIENT_AUTH", client_auth);
        cluster.start_all().await;
        (cluster, pki)
    };
    let (closed, other_closed) = (start("required").await, start("required").await);
    let (open, other_open) = (start("optional").await, start("optional").await);
    let import = |from: &(Cluster, Pki), to: &(Cluster, Pki), flags: &[&str]| {
        let mut import = Command::new(d_engine());
        import.args(["import", "--once", "--replace"]).args(flags);
        for ((cluster, pki), address, prefix) in [(from, "--from-etcd", "etcd"), (to, "--endpoints", "tls")] {
            import.arg(address).arg(cluster.node(1).address.to_string());
            for (flag, file) in [("ca", "peer-ca.pem"), ("cert", "client.pem"), ("key", "client.key")] {
                import.arg(format!("--{prefix}-{flag}")).arg(pki.path(file));
            }
        }
        import.output().unwrap()
    };

    let rejected = import(&closed, &open, &[]);
    let message = String::from_utf8_lossy(&rejected.stderr);
    assert!(rejected.status.code() == Some(2) && message.contains("etcd requires a client certificate"), "{message}");
    for output in [
        import(&closed, &open, &["--without-users"]),
        import(&closed, &other_closed, &[]),
        import(&open, &other_open, &[]),
    ] {
        assert!(output.status.success(), "{output:?}");
    }
}
