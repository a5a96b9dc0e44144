//! A node reports that clients would reject its certificate.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_without_the_advertised_host_is_reported_until_it_is_corrected() {
    const METRIC: &str = "d_engine_alarm{name=\"certificate_name\"}";
    let (cluster, pki) = start(1, "").await;
    let node = cluster.node(1);
    let warning = format!("is not valid for the advertised host {}", node.address.ip());
    let warns = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains(&warning)
    };
    let (mut check_config, mut status) = (Command::new(d_engine()), Command::new(d_engine()));
    check_config.args(["server", "--check-config", "--config"]).arg(node.config());
    status.args(["status", "--check", "--timeout=60s", "--tls-server-name=localhost"]);
    status.arg("--endpoints").arg(node.address.to_string());
    for (flag, file) in [("--tls-ca", "peer-ca.pem"), ("--tls-cert", "client.pem"), ("--tls-key", "client.key")] {
        status.arg(flag).arg(pki.path(file));
    }

    pki.make_with(&[("HOSTS", "localhost")], &["node", "n1"]);
    assert!(warns(&mut check_config));
    node.until_logged(&warning).await;
    assert_eq!(node.metric(METRIC).await, Some(1.0));
    assert!(warns(&mut status));

    pki.make(&["node", "n1"]);
    node.until_metric(METRIC, |raised| raised == 0.0).await;
    assert!(!warns(&mut check_config) && !warns(&mut status));
}
