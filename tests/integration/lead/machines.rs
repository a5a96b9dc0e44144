//! Three machines in a private network, each with a server, a replica of an application and its agent.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_tests::cluster::network::{End, PrivateNetwork};
use d_engine_tests::cluster::process::{Process, built};
use d_engine_tests::cluster::{Cluster, Shape, http};

pub(crate) const ELECTION: &str = "elections/app";

pub(crate) struct Machines {
    pub(crate) cluster: Cluster,
    pub(crate) changes: Changes,
    agent_options: Vec<&'static str>,
}

/// The file `$CHANGES`, to which the hooks of all agents append. A hook finds its machine in `$ID`.
#[derive(Clone)]
pub(crate) struct Changes(PathBuf);

/// A machine's replica and its agent.
pub(crate) struct Machine {
    pub(crate) id: u32,
    pub(crate) application: Process,
    pub(crate) agent: Process,
}

impl Machines {
    pub(crate) async fn new(agent_options: Vec<&'static str>) -> Self {
        let cluster = Cluster::start_with(Shape { network: Some(PrivateNetwork::lay(3)), ..Shape::default() }).await;
        Self { changes: Changes(cluster.directory().join("changes")), cluster, agent_options }
    }

    pub(crate) fn start(&self, id: u32) -> Machine {
        Machine { id, application: self.start_application(id), agent: self.start_agent(id) }
    }

    pub(crate) fn start_application(&self, id: u32) -> Process {
        let (root, address) = (self.cluster.directory().join(format!("replica{id}")), application_address(id));
        std::fs::create_dir_all(&root).unwrap();
        std::fs::write(root.join("name"), id.to_string()).unwrap();
        let mut application = command(id, Path::new("python3"));
        application.args(["-m", "http.server", "--bind", &address.ip().to_string(), "--directory"]);
        application.arg(root).arg(address.port().to_string());
        Process::start(application, &self.log(&format!("application{id}")))
    }

    pub(crate) fn start_agent(&self, id: u32) -> Process {
        let address = application_address(id).to_string();
        let mut agent = command(id, &built("d-engine-lead"));
        agent.args(["agent", ELECTION, &address, "--check-http", &format!("http://{address}/name")]);
        agent.args(["--listen", &agent_address(id).to_string(), "--endpoints", &self.cluster.addresses().join(",")]);
        agent.args(&self.agent_options).env("ID", id.to_string()).env("CHANGES", &self.changes.0);
        Process::start(agent, &self.log(&format!("agent{id}")))
    }

    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.cluster.directory().join(format!("{name}.log"))
    }
}

impl Changes {
    pub(crate) fn read(&self) -> String {
        std::fs::read_to_string(&self.0).unwrap_or_default()
    }
}

fn command(id: u32, program: &Path) -> Command {
    let mut command = PrivateNetwork::command(id);
    command.args(["setpriv", "--pdeathsig", "KILL"]).arg(program);
    command
}

pub(crate) fn agent_address(replica: u32) -> SocketAddr {
    (End::Node(replica).address(), 9280 + u16::try_from(replica).unwrap()).into()
}

pub(crate) fn application_address(replica: u32) -> SocketAddr {
    (End::Node(replica).address(), 8080 + u16::try_from(replica).unwrap()).into()
}

/// The replica that answers a client of a load balancer.
pub(crate) async fn answering(service: SocketAddr) -> Option<u32> {
    let answer = http::get(service, "/name").await;
    // A connection that was cut at a switch has no body.
    answer.ok().filter(|(status, _)| *status == 200).and_then(|(_, name)| name.parse().ok())
}
