//! The annotations that a companion inherits from its source: those that control who can reach the load balancer, which
//! kind it is, and how it forwards connections. An internal Service must not get a public companion.
//!
//! No other annotations are inherited. A cloud uses some of them to find the load balancer of a Service, or to adopt an
//! existing one: it would give the source's load balancer to the companion, and delete it with the companion. Tools use
//! other annotations to recognize their own objects, and would remove the companion.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use super::settings;

/// The prefixes of the inherited annotations, each with its possible continuations.
const INHERITED: [(&str, &[&str]); 25] = [
    ("service.beta.kubernetes.io/load-balancer-", &["source-ranges"]),
    // Alibaba
    (
        "service.beta.kubernetes.io/alibaba-cloud-loadbalancer-",
        &["acl-id", "acl-status", "acl-type", "address-type", "cert-id", "network-type", "protocol-port", "spec"],
    ),
    // AWS
    (
        "service.beta.kubernetes.io/aws-load-balancer-",
        &[
            "access-log-emit-interval",
            "access-log-enabled",
            "access-log-s3-bucket-name",
            "access-log-s3-bucket-prefix",
            "additional-resource-tags",
            "alpn-policy",
            "attributes",
            "backend-protocol",
            "connection-draining-enabled",
            "connection-draining-timeout",
            "connection-idle-timeout",
            "cross-zone-load-balancing-enabled",
            "extra-security-groups",
            "healthcheck-healthy-threshold",
            "healthcheck-interval",
            "healthcheck-path",
            "healthcheck-port",
            "healthcheck-protocol",
            "healthcheck-timeout",
            "healthcheck-unhealthy-threshold",
            "internal",
            "ip-address-type",
            "manage-backend-security-group-rules",
            "nlb-target-type",
            "proxy-protocol",
            "scheme",
            "security-group-prefix-lists",
            "security-groups",
            "ssl-cert",
            "ssl-negotiation-policy",
            "ssl-ports",
            "subnets",
            "target-group-attributes",
            "target-node-labels",
            "type",
        ],
    ),
    // Azure
    (
        "service.beta.kubernetes.io/azure-",
        &[
            "allowed-ip-ranges",
            "allowed-service-tags",
            "deny-all-except-load-balancer-source-ranges",
            "load-balancer-disable-tcp-reset",
            "load-balancer-internal",
            "load-balancer-internal-subnet",
            "load-balancer-mode",
            "load-balancer-tcp-idle-timeout",
        ],
    ),
    // Baidu
    ("service.beta.kubernetes.io/cce-load-balancer-", &["internal-vpc"]),
    // DigitalOcean
    (
        "service.beta.kubernetes.io/do-loadbalancer-",
        &["allow-rules", "deny-rules", "enable-proxy-protocol", "network", "protocol", "size-unit", "type"],
    ),
    // Google
    ("cloud.google.com/", &["l4-rbs", "load-balancer-type", "network-tier"]),
    ("networking.gke.io/", &["load-balancer-type"]),
    ("networking.gke.io/internal-load-balancer-", &["allow-global-access", "subnet"]),
    // Hetzner
    (
        "load-balancer.hetzner.cloud/",
        &[
            "disable-private-ingress",
            "disable-public-network",
            "location",
            "network-zone",
            "type",
            "use-private-ip",
            "uses-proxyprotocol",
        ],
    ),
    // Huawei
    ("kubernetes.io/elb.", &["acl-id", "acl-status", "acl-type", "class"]),
    // IBM
    (
        "service.kubernetes.io/ibm-load-balancer-cloud-provider-",
        &["enable-features", "ip-type", "vpc-node-selector", "vpc-subnets", "zone"],
    ),
    // Linode
    (
        "service.beta.kubernetes.io/linode-loadbalancer-",
        &["default-protocol", "default-proxy-protocol", "firewall-acl", "firewall-id"],
    ),
    // MetalLB, under both of its domains
    ("metallb.io/", &["address-pool"]),
    ("metallb.universe.tf/", &["address-pool"]),
    // OpenStack
    ("service.beta.kubernetes.io/openstack-", &["internal-load-balancer"]),
    (
        "loadbalancer.openstack.org/",
        &[
            "availability-zone",
            "class",
            "flavor-id",
            "floating-network-id",
            "floating-subnet",
            "floating-subnet-id",
            "floating-subnet-tags",
            "member-subnet-id",
            "network-id",
            "proxy-protocol",
            "subnet-id",
        ],
    ),
    // Oracle
    ("oci.oraclecloud.com/", &["load-balancer-type", "oci-network-security-groups", "security-rule-management-mode"]),
    ("oci-network-load-balancer.oraclecloud.com/", &["internal", "oci-network-security-groups", "subnet"]),
    (
        "service.beta.kubernetes.io/oci-load-balancer-",
        &["internal", "shape", "shape-flex-max", "shape-flex-min", "subnet1", "subnet2"],
    ),
    // Scaleway
    ("service.beta.kubernetes.io/scw-loadbalancer-", &["pn-ids", "private", "proxy-protocol-v2", "type", "zone"]),
    // STACKIT
    ("lb.stackit.cloud/", &["internal-lb"]),
    // Tencent
    ("service.kubernetes.io/qcloud-loadbalancer-", &["internal-subnetid"]),
    // UCloud
    ("service.beta.kubernetes.io/ucloud-load-balancer-", &["type"]),
    // Vultr
    ("service.beta.kubernetes.io/vultr-loadbalancer-", &["firewall-rules", "private-network", "proxy-protocol", "vpc"]),
];

fn is_inherited(name: &str) -> bool {
    INHERITED.iter().any(|(begin, ends)| name.strip_prefix(begin).is_some_and(|end| ends.contains(&end)))
}

pub(crate) fn inherited(source: &Service) -> BTreeMap<String, String> {
    let inherited = source.annotations().iter().filter(|(name, _)| is_inherited(name));
    inherited.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The names of the annotations that are not inherited. An operator has to check whether the companion of a load
/// balancer needs them.
pub(crate) fn left_out(source: &Service) -> Vec<&str> {
    let names = source.annotations().keys().map(String::as_str);
    let says_nothing = |name: &str| settings::READ.contains(&name) || name.starts_with("kubectl.kubernetes.io/");
    names.filter(|name| !is_inherited(name) && !says_nothing(name)).collect()
}
