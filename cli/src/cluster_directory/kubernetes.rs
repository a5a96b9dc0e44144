//! The files and steps of a cluster that runs on Kubernetes, under the Helm chart or the manifests in `deploy/`.
//!
//! Its directory has one member, `n1`, whose host is the Service for clients. All pods share that member's certificate,
//! so scaling needs no new one.

use super::authority::{PEER_NAME, Role};
use super::hosts::{Host, Members};
use super::{ACCESS, CERTIFICATE, ClusterDirectory, KEY, NewFile, REVOCATION_LIST, Step, member_name};

/// The chart's limit for the name of its StatefulSet.
const NAME_BYTES_MAX: usize = 45;
const NAMESPACE_BYTES_MAX: usize = 63;
/// Where the chart and the manifests mount the Secret.
const MOUNTED: &str = "/var/run/secrets/d-engine/tls";
const VALUES: &str = "values.yaml";

/// Parses `NAME.NAMESPACE` into the host of that StatefulSet's Service for clients.
pub(crate) fn client_service(typed: &str) -> Result<Host, String> {
    let is_label = |label: &str, bytes_max: usize| {
        (1..=bytes_max).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && label.trim_matches('-') == label
    };
    let is_name = |name: &str| is_label(name, NAME_BYTES_MAX) && name.starts_with(char::is_alphabetic);
    match typed.trim().split_once('.') {
        Some((name, namespace)) if is_name(name) && is_label(namespace, NAMESPACE_BYTES_MAX) => {
            format!("{name}-client.{namespace}.svc").parse()
        }
        _ => Err(format!(
            "expected the StatefulSet's name and its namespace, such as d-engine.default; both have lowercase letters, \
             digits and `-`, and the name begins with a letter and has at most {NAME_BYTES_MAX} characters"
        )),
    }
}

pub(crate) struct StatefulSet<'a> {
    name: &'a str,
    namespace: &'a str,
}

impl Members {
    /// `None` unless the only host is one from [`client_service`].
    pub(crate) fn stateful_set(&self) -> Option<StatefulSet<'_>> {
        let host = self.hosts().next().filter(|_| self.hosts().count() == 1)?;
        let (name, namespace) = host.name.strip_suffix(".svc")?.split_once("-client.")?;
        Some(StatefulSet { name, namespace })
    }
}

impl StatefulSet<'_> {
    /// The names that the pods' certificate needs besides its host.
    pub(super) fn host_names(&self) -> [String; 3] {
        let Self { name, namespace } = self;
        [format!("*.{name}.{namespace}.svc"), format!("{name}-client.{namespace}"), format!("{name}-client")]
    }

    /// A kustomization that makes the Secret from the member's current files, and the chart's values for that Secret.
    pub(super) fn files(&self) -> [NewFile; 2] {
        let Self { name, namespace } = self;
        let (peer_ca, client_ca) = (Role::Member.ca_file(), Role::Client.ca_file());
        let kustomization = format!(
            r#"# The Secret of the members. Apply this directory again whenever one of these files changes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: "{namespace}"
secretGenerator:
  - name: {name}-tls
    options:
      disableNameSuffixHash: true
    files:
      - tls.crt={CERTIFICATE}
      - tls.key={KEY}
      - ca.crt={peer_ca}
      - {client_ca}
      - {REVOCATION_LIST}
      - {ACCESS}
"#
        );
        let values = format!(
            "# Values for the Helm chart: mutual TLS with the Secret of this directory.
tls:
  enabled: true
  existingSecret: {name}-tls
  peerName: {PEER_NAME}
  clientAuth: required
  clientCASecret: {name}-tls
  clientCAKey: {client_ca}
config:
  access:
    # The kubelet rotates the output of a container.
    audit_file: /dev/stdout
    audit: writes
  tls:
    crl_file: {MOUNTED}/{REVOCATION_LIST}
    access_file: {MOUNTED}/{ACCESS}
"
        );
        [("kustomization.yaml".to_owned(), kustomization), (VALUES.to_owned(), values)]
    }

    pub(crate) fn steps(&self, directory: &ClusterDirectory) -> [Step; 3] {
        let Self { name, namespace } = self;
        let values = directory.word(&format!("{}/{VALUES}", member_name(1)));
        let install = format!(
            "helm install {name} deploy/helm --namespace {namespace} --values {values} --set \
             fullnameOverride={name},image.repository=REGISTRY/d-engine"
        );
        [
            Step::new(
                format!("1. Create the Secret, in the existing namespace {namespace}:"),
                [apply_command(directory)],
            ),
            Step::new(
                "2. Install the chart, with your registry. For Kustomize, or a cluster that already runs, see \
                 docs/operating/kubernetes.md.",
                [install],
            ),
            Step::new(
                "3. Check the cluster:",
                [format!("kubectl exec --namespace {namespace} {name}-0 -- d-engine status")],
            ),
        ]
    }
}

/// The command that creates or updates the Secret. Client-side, kubectl would copy the private key into an annotation.
pub(super) fn apply_command(directory: &ClusterDirectory) -> String {
    format!("kubectl apply --server-side --kustomize {}", directory.word(&member_name(1)))
}
