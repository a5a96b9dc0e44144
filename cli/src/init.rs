//! `d-engine init`: the files of a cluster that is secure from its first start.

use clap::{Args, value_parser};
use d_engine_common::text;

use crate::args::{OutputFormat, trimmed, word};
use crate::cluster_directory::{ADMIN, ClusterDirectory, Host, IssueArgs, Members, Step, client_service};
use crate::failure::Failure;

pub(crate) const ABOUT: &str = "\
Write the certificates and configuration files of a new, secure cluster

The command contacts no host, and overwrites no file. It writes two CAs, a directory for each member and one for the \
administrator, and prints the remaining steps. Only the members and the administrator can reach the cluster's data, \
until you add an application with `d-engine cert client`. The members write an audit log.

A member's monitoring port is 100 above its port. If all hosts are the same, or are loopback addresses, the members run \
on this machine from their directories. Otherwise their files are for /etc/d-engine and the systemd unit. With \
--kubernetes, the directory n1 has the Secret that all pods share, and the values for the Helm chart.";

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Host name or IP address of each of one, three or five members; the default port is 9081
    #[arg(required_unless_present = "kubernetes", value_name = "HOST[:PORT]", value_parser = word())]
    hosts: Vec<String>,
    /// Instead of hosts, the StatefulSet of the Helm chart or the manifests, such as d-engine.default
    #[arg(long, value_name = "NAME.NAMESPACE", value_parser = client_service, conflicts_with_all = ["hosts", "quota"])]
    kubernetes: Option<Host>,
    /// Storage quota, as a plain number of bytes; each node needs three times as much memory, plus 400 MiB
    #[arg(long, value_name = "BYTES", default_value_t = 1_200_000_000)]
    #[arg(value_parser = trimmed(value_parser!(u64).range(1_000_000..=1 << 50)))]
    quota: u64,
    #[command(flatten)]
    issue: IssueArgs,
}

pub(crate) fn run(init: &InitArgs, format: OutputFormat) -> Result<(), Failure> {
    let InitArgs { hosts, kubernetes, quota, issue } = init;
    let hosts = hosts.iter().flat_map(|list| text::list(list)).map(str::parse);
    let hosts: Result<Vec<Host>, _> = hosts.chain(kubernetes.clone().map(Ok)).collect();
    let (members, directory) = (Members::new(hosts.map_err(Failure::Usage)?)?, ClusterDirectory::at(&issue.directory)?);
    directory.create(&members, *quota, issue.valid_for)?;
    let done = format!("wrote {}; keep {} secret, and copy it to no host", directory.word(""), directory.word("ca/"));
    if let Some(set) = members.stateful_set() {
        return Step::print(&done, &set.steps(&directory), format);
    }

    let start = match members.share_a_machine() {
        true => "1. Start the members:",
        false => "1. Install the d-engine package on each host. Then copy each member's files, and start it:",
    };
    let prometheus = format!("prometheus --config.file {}", directory.word("monitoring/prometheus.yml"));
    let steps = [
        Step::new(start, members.ids().map(|id| directory.start_command(&members, id))),
        Step::new("2. Allow the first bootstrap:", [directory.bootstrap_command(&members)]),
        Step::new(
            "3. Check the cluster, as its administrator:",
            [directory.load_command(ADMIN), "d-engine status".to_owned()],
        ),
        Step::new("4. Monitor it, or add that file's job and rules to your Prometheus:", [prometheus]),
    ];
    Step::print(&done, &steps, format)
}
