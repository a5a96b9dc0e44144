//! The directory that `d-engine init` writes, and to which `d-engine cert` adds:
//!
//! ```text
//! ca/          the two CAs with their private keys, what they have issued, and the revocation list
//! n1/, n2/, …  for each member, all that its host needs
//! admin/, …    for each client, its certificate and its environment variables
//! monitoring/  for Prometheus and Grafana
//! ```

mod authority;
mod hosts;
mod kubernetes;
mod renewal;
mod revocation;
mod templates;

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::{self, parse_duration};
use serde::Deserialize;

use self::authority::{Authority, Holder, Role};
pub(crate) use self::hosts::{Host, Members};
pub(crate) use self::kubernetes::client_service;
pub(crate) use self::renewal::KeyChoice;
use self::revocation::Revocations;
pub(crate) use self::revocation::Scope;
use crate::args::{OutputFormat, path};
use crate::failure::Failure;
use crate::output::{self, quoted};

/// The client that may do everything.
pub(crate) const ADMIN: &str = "admin";

const CA: &str = "ca";
const MONITORING: &str = "monitoring";
pub(crate) const CERTIFICATE: &str = "cert.pem";
pub(crate) const KEY: &str = "key.pem";
const CONFIGURATION: &str = "node.toml";
pub(crate) const ENVIRONMENT: &str = "client.env";
const DOCKER_ENVIRONMENT: &str = "docker.env";
pub(crate) const REVOCATION_LIST: &str = "crl.pem";
const ACCESS: &str = "access.toml";

/// Where the systemd unit expects a member's files and its data.
const INSTALLED: &str = "/etc/d-engine";
const INSTALLED_DATA: &str = "/var/lib/d-engine/data";

#[derive(Debug, Args)]
pub(crate) struct DirectoryArgs {
    /// Directory with the cluster's CAs, certificates and configuration files
    #[arg(long, value_name = "PATH", value_parser = path(), default_value = "cluster")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    #[command(flatten)]
    pub(crate) directory: DirectoryArgs,
    /// How long a new certificate is valid, at most until its CA expires
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "365d")]
    pub(crate) valid_for: Duration,
}

/// A file that is yet to be written: its name and its content.
type NewFile = (String, String);

pub(crate) struct ClusterDirectory {
    /// As it was typed, for commands that the user runs from the same working directory.
    typed: String,
    /// For paths in files.
    absolute: String,
}

impl ClusterDirectory {
    /// Touches no file.
    pub(crate) fn at(DirectoryArgs { dir }: &DirectoryArgs) -> Result<Self, Failure> {
        let absolute = std::path::absolute(dir).map_err(Failure::io(format!("cannot locate {}", text::path(dir))))?;
        let as_text = |path: &Path| {
            let text = path.to_str().filter(|text| text::visible(text) == *text);
            let problem =
                || format!("{} cannot be named in a configuration file: pass another --dir", text::path(path));
            text.map(|text| text.trim_end_matches('/').to_owned()).ok_or_else(|| Failure::Usage(problem()))
        };
        let typed = as_text(dir)?;
        // A command would take it for an option.
        let typed = if typed.starts_with('-') { format!("./{typed}") } else { typed };
        Ok(Self { typed, absolute: as_text(&absolute)? })
    }

    /// The path of an entry, as a word for a shell.
    pub(crate) fn word(&self, entry: &str) -> String {
        quoted(&format!("{}/{entry}", self.typed))
    }

    fn path(&self, entry: &str) -> PathBuf {
        format!("{}/{entry}", self.typed).into()
    }

    /// Writes the whole directory, which must be empty or not exist.
    pub(crate) fn create(&self, members: &Members, quota: u64, valid_for: Duration) -> Result<(), Failure> {
        if fs::read_dir(self.path("")).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Failure::Usage(format!(
                "{} is not empty, and init overwrites nothing: pass another --dir, or add to that cluster with \
                 `d-engine cert`",
                self.typed
            )));
        }
        let (peers, clients) = (Authority::generate(Role::Member)?, Authority::generate(Role::Client)?);
        let list = (REVOCATION_LIST.to_owned(), Revocations::default().sign(&peers, &clients)?);
        let mut entries =
            vec![(CA.to_owned(), [&peers.files()[..], &clients.files(), std::slice::from_ref(&list)].concat())];
        for id in members.ids() {
            let mut files = self.member_files(members, id, quota, templates::access(), &peers, &clients, valid_for)?;
            files.push(list.clone());
            files.extend(members.stateful_set().iter().flat_map(kubernetes::StatefulSet::files));
            entries.push((member_name(id), files));
        }
        entries.push((ADMIN.to_owned(), self.client_files(members, ADMIN, &peers, &clients, valid_for)?));
        // The chart has a ServiceMonitor.
        if members.stateful_set().is_none() {
            entries.push((MONITORING.to_owned(), templates::monitoring(members)));
        }

        let failed = Failure::io(format!("cannot create {}", self.typed));
        DirBuilder::new().recursive(true).mode(0o700).create(self.path("")).map_err(failed)?;
        for (written, (name, files)) in entries.iter().enumerate() {
            self.write_entry(name, files).inspect_err(|_| {
                entries[..written].iter().for_each(|(name, _)| drop(fs::remove_dir_all(self.path(name))));
            })?;
        }
        if members.share_a_machine() {
            // `member new-cluster` then need not wait for the node.
            let created = DirBuilder::new().mode(0o700).create(self.path("n1/data"));
            created.map_err(Failure::io("cannot create the data directory"))?;
        }
        Ok(())
    }

    /// Writes the files of a new member, with the storage quota and the access file of the last one. Returns all members
    /// and the new ID.
    pub(crate) fn add_member(&self, host: Host, valid_for: Duration) -> Result<(Members, u32), Failure> {
        let (peers, clients) = self.authorities()?;
        let (mut members, quota, last) = self.last_member()?;
        if members.stateful_set().is_some() {
            let problem = "all pods share the certificate of n1: to add members, raise the chart's value `replicas`";
            return Err(Failure::Usage(problem.to_owned()));
        }
        let (id, access) = (members.add(host)?, read(&self.path(&format!("{}/{ACCESS}", member_name(last))))?);
        let mut files = self.member_files(&members, id, quota, access, &peers, &clients, valid_for)?;
        files.push((REVOCATION_LIST.to_owned(), self.revocations(&clients)?.sign(&peers, &clients)?));
        self.write_entry(&member_name(id), &files).map(|()| (members, id))
    }

    pub(crate) fn add_client(&self, name: &str, valid_for: Duration) -> Result<(), Failure> {
        let (peers, clients) = self.authorities()?;
        if name == "root" {
            let problem = format!("the user root may do everything: choose another name, or use {}", self.word(ADMIN));
            return Err(Failure::Usage(problem));
        } else if [CA, MONITORING].contains(&name) || member_id(name).is_some() {
            return Err(Failure::Usage(format!("the name {name} is reserved in {}: choose another", self.typed)));
        } else if self.path(name).exists() {
            let problem = format!("{} exists: `d-engine cert renew {name}` renews its certificate", self.word(name));
            return Err(Failure::Usage(problem));
        }
        self.write_entry(name, &self.client_files(&self.last_member()?.0, name, &peers, &clients, valid_for)?)
    }

    /// Writes the current members into the environment files of these holders. Returns whether a file has changed.
    pub(crate) fn update_endpoints(&self, holders: &[String]) -> Result<bool, Failure> {
        if self.member_names()?.is_empty() {
            return Ok(false);
        }
        let (members, mut has_changed) = (self.last_member()?.0, false);
        for name in holders.iter().filter(|name| self.path(name).join(ENVIRONMENT).exists()) {
            let endpoints = members.endpoints();
            for (file, endpoints) in [(ENVIRONMENT, quoted(&endpoints)), (DOCKER_ENVIRONMENT, endpoints)] {
                let path = self.path(name).join(file);
                if path.exists() {
                    let old = read(&path)?;
                    let new = templates::with_endpoints(&old, &endpoints);
                    if new != old {
                        replace(&path, &new)?;
                        has_changed = true;
                    }
                } else if member_id(name).is_none() {
                    replace(&path, &templates::docker_environment(&members, &format!("{}/{name}", self.absolute)))?;
                }
            }
        }
        Ok(has_changed)
    }

    pub(crate) fn certificates(&self) -> Result<Vec<PathBuf>, Failure> {
        self.check_exists()?;
        let issued = self.names()?.into_iter().map(|name| self.path(&name).join(CERTIFICATE));
        let authorities = [Role::Member, Role::Client].map(|role| self.path(CA).join(role.ca_file()));
        Ok(authorities.into_iter().chain(issued.filter(|path| path.exists())).collect())
    }

    /// The command that makes a client's certificate and the endpoints the defaults of a shell.
    pub(crate) fn load_command(&self, client: &str) -> String {
        format!(". {}", self.word(&format!("{client}/{ENVIRONMENT}")))
    }

    /// The command that starts a member, after copying its files if it runs on another machine.
    pub(crate) fn start_command(&self, members: &Members, id: u32) -> String {
        let name = member_name(id);
        if members.share_a_machine() {
            let [config, log] = [CONFIGURATION, "server.log"].map(|file| self.word(&format!("{name}/{file}")));
            return format!("d-engine server --config {config} 2>{log} &");
        }
        let install = format!(
            "mkdir -p {INSTALLED} && tar -xC {INSTALLED} && chown -R d-engine: {INSTALLED} && systemctl enable --now \
             d-engine d-engine-backup.timer"
        );
        format!("tar -cC {} . | {}", self.word(&name), members.host(id).ssh(&install))
    }

    pub(crate) fn bootstrap_command(&self, members: &Members) -> String {
        let command = |data: &str| format!("d-engine member new-cluster --data-dir {data}");
        if members.share_a_machine() {
            command(&self.word("n1/data"))
        } else {
            members.host(1).ssh(&command(INSTALLED_DATA))
        }
    }

    /// The commands that install these files of a holder; none unless it is a member on another machine.
    pub(crate) fn copy_commands(&self, name: &str, files: &[&str]) -> Result<Vec<String>, Failure> {
        let Some(id) = member_id(name) else { return Ok(Vec::new()) };
        let (members, _) = self.read_member(id)?;
        if members.stateful_set().is_some() {
            return Ok(vec![kubernetes::apply_command(self)]);
        }
        let command = |file: &&str| {
            let installed = format!("{INSTALLED}/{file}");
            let write = match *file {
                // Half a file could be a valid list that revokes less.
                REVOCATION_LIST => format!("umask 22 && cat >{installed}.new && mv {installed}.new {installed}"),
                // This keeps the owner and the mode.
                _ => format!("cat >{installed}"),
            };
            format!("{} <{}", members.host(id).ssh(&write), self.word(&format!("{name}/{file}")))
        };
        let is_needed = |file: &&&str| !members.share_a_machine() && self.path(name).join(file).exists();
        Ok(files.iter().filter(is_needed).map(command).collect())
    }

    /// The line that a member's configuration lacks to load the revocation list; `None` if it has that setting.
    pub(crate) fn missing_list_setting(&self, name: &str) -> Result<Option<String>, Failure> {
        let path = self.path(name).join(CONFIGURATION);
        let configuration: toml::Table =
            toml::from_str(&read(&path)?).map_err(|error| authority::unusable(&path, &error.message()))?;
        let setting = |key: &str| configuration.get("tls")?.get(key)?.as_str();
        let list = Path::new(setting("cert_file").unwrap_or_default()).with_file_name(REVOCATION_LIST);
        let list = list.to_string_lossy();
        Ok((setting("crl_file") != Some(&list)).then(|| format!("crl_file = {}", toml::Value::from(&*list))))
    }

    #[expect(clippy::too_many_arguments)]
    fn member_files(
        &self,
        members: &Members,
        id: u32,
        quota: u64,
        access: String,
        peers: &Authority,
        clients: &Authority,
        valid_for: Duration,
    ) -> Result<Vec<NewFile>, Failure> {
        let name = member_name(id);
        let (home, data) = match members.share_a_machine() {
            true => (format!("{}/{name}", self.absolute), format!("{}/{name}/data", self.absolute)),
            false => (INSTALLED.to_owned(), INSTALLED_DATA.to_owned()),
        };
        let holder = Holder::member(&name, members, id)?;
        Ok(vec![
            (CONFIGURATION.to_owned(), templates::configuration(members, id, quota, &home, &data)),
            (ACCESS.to_owned(), access),
            (ENVIRONMENT.to_owned(), templates::environment(members, &home)),
            (CERTIFICATE.to_owned(), peers.issue(&holder, valid_for)?),
            (KEY.to_owned(), holder.private_key()),
            peers.certificate_file(),
            clients.certificate_file(),
        ])
    }

    fn client_files(
        &self,
        members: &Members,
        name: &str,
        peers: &Authority,
        clients: &Authority,
        valid_for: Duration,
    ) -> Result<Vec<NewFile>, Failure> {
        let holder = Holder::client(name)?;
        let home = format!("{}/{name}", self.absolute);
        Ok(vec![
            (ENVIRONMENT.to_owned(), templates::environment(members, &home)),
            (DOCKER_ENVIRONMENT.to_owned(), templates::docker_environment(members, &home)),
            (CERTIFICATE.to_owned(), clients.issue(&holder, valid_for)?),
            (KEY.to_owned(), holder.private_key()),
            peers.certificate_file(),
        ])
    }

    /// Creates a subdirectory with all of its files, and records its certificate; or else does nothing.
    fn write_entry(&self, name: &str, files: &[NewFile]) -> Result<(), Failure> {
        let directory = self.path(name);
        let failed = || Failure::io(format!("cannot write {}", text::path(&directory)));
        DirBuilder::new().mode(if name == CA { 0o700 } else { 0o755 }).create(&directory).map_err(failed())?;
        let write = |(name, content): &NewFile| -> io::Result<()> {
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(mode_for(content)).open(directory.join(name))?;
            file.write_all(content.as_bytes()).and_then(|()| file.sync_all())
        };
        let record = |()| if files.iter().any(|(file, _)| file == CERTIFICATE) { self.record(name) } else { Ok(()) };
        let written = files.iter().try_for_each(write).map_err(failed()).and_then(record);
        written.inspect_err(|_| drop(fs::remove_dir_all(&directory)))
    }

    fn check_exists(&self) -> Result<(), Failure> {
        let problem = || format!("{} has no CAs: pass the directory that `d-engine init` wrote as --dir", self.typed);
        if self.path(CA).is_dir() { Ok(()) } else { Err(Failure::Usage(problem())) }
    }

    fn authorities(&self) -> Result<(Authority, Authority), Failure> {
        self.check_exists()?;
        Ok((Authority::read(&self.path(CA), Role::Member)?, Authority::read(&self.path(CA), Role::Client)?))
    }

    pub(crate) fn member_names(&self) -> Result<Vec<String>, Failure> {
        Ok(self.names()?.into_iter().filter(|name| member_id(name).is_some()).collect())
    }

    pub(crate) fn names(&self) -> Result<Vec<String>, Failure> {
        let entries = fs::read_dir(self.path("")).map_err(Failure::io(format!("cannot read {}", self.typed)))?;
        let mut names: Vec<_> = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// The members and the quota in the configuration of the member that was added last, and its ID.
    fn last_member(&self) -> Result<(Members, u64, u32), Failure> {
        let last = self.names()?.iter().filter_map(|name| member_id(name)).max().unwrap_or(1);
        self.read_member(last).map(|(members, quota)| (members, quota, last))
    }

    fn read_member(&self, id: u32) -> Result<(Members, u64), Failure> {
        #[derive(Deserialize)]
        struct Configuration {
            cluster: Cluster,
            #[serde(default)]
            store: Store,
        }
        #[derive(Deserialize)]
        struct Cluster {
            initial_cluster: Vec<Member>,
        }
        #[derive(Deserialize)]
        struct Member {
            id: u32,
            address: String,
        }
        #[derive(Default, Deserialize)]
        struct Store {
            #[serde(default)]
            max_bytes: u64,
        }

        let path = self.path(&member_name(id)).join(CONFIGURATION);
        let invalid =
            |problem: &str| Failure::Usage(format!("cannot read the members in {}: {problem}", text::path(&path)));
        let Configuration { cluster, store } =
            toml::from_str(&read(&path)?).map_err(|error| invalid(error.message()))?;
        // Deleting a removed member's directory frees its address.
        let existing = cluster.initial_cluster.iter().filter(|member| self.path(&member_name(member.id)).exists());
        let hosts = existing.map(|member| Ok((member.id, member.address.parse()?)));
        let members = Members::listed(hosts.collect::<Result<_, String>>().map_err(|problem| invalid(&problem))?);
        if members.ids().any(|listed| listed == id) {
            Ok((members, store.max_bytes))
        } else {
            Err(invalid("it lacks its own node"))
        }
    }
}

pub(crate) fn member_name(id: u32) -> String {
    format!("n{id}")
}

pub(crate) fn member_id(name: &str) -> Option<u32> {
    name.strip_prefix('n')?.parse().ok()
}

fn mode_for(content: &str) -> u32 {
    if content.contains("PRIVATE KEY") { 0o600 } else { 0o644 }
}

/// Writes a file atomically. An existing file keeps its mode.
fn replace(path: &Path, content: &str) -> Result<(), Failure> {
    let write = || -> io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("."));
        let mode =
            fs::metadata(path).map_or_else(|_| Permissions::from_mode(mode_for(content)), |old| old.permissions());
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(content.as_bytes())?;
        file.as_file().set_permissions(mode)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        fs::File::open(directory)?.sync_all()
    };
    write().map_err(Failure::io(format!("cannot replace {}", text::path(path))))
}

fn read(path: &Path) -> Result<String, Failure> {
    let bytes = fs::read(path).map_err(Failure::io(format!("cannot read {}", text::path(path))))?;
    text::decode(&bytes).map_err(|error| Failure::Usage(format!("cannot read {}: {error}", text::path(path))))
}

#[derive(serde::Serialize)]
pub(crate) struct Step {
    pub(crate) what: String,
    pub(crate) commands: Vec<String>,
}

impl Step {
    pub(crate) fn new(what: impl Into<String>, commands: impl IntoIterator<Item = String>) -> Self {
        Self { what: what.into(), commands: commands.into_iter().collect() }
    }

    pub(crate) fn print(done: &str, steps: &[Self], format: OutputFormat) -> Result<(), Failure> {
        if format == OutputFormat::Json {
            return output::json(&serde_json::json!({ "done": done, "steps": steps }));
        }
        output::line(done)?;
        for Self { what, commands } in steps {
            output::line("")?;
            output::line(what)?;
            commands.iter().try_for_each(|command| output::line(&format!("  {command}")))?;
        }
        Ok(())
    }
}
