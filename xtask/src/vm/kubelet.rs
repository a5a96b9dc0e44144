//! The steps of the stage `kubelet`: the images, the chart and the manifests, on a Kubernetes cluster with one node.

use anyhow::{Result, ensure};

use super::Step;
use super::machine::Machine;
use super::page::Section;
use super::terminal::TIMEOUT;

pub const STEPS: &[Step] = &[
    ("boot", boot),
    ("install", install),
    ("lose_volume", lose_volume),
    ("back_up", back_up),
    ("restore_survivor", restore_survivor),
    ("restore_backup", restore_backup),
    ("uninstall", uninstall),
    ("install_released", install_released),
    ("upgrade", upgrade),
    ("back_up_without_tls", back_up_without_tls),
    ("kustomize", kustomize),
    ("controller", controller),
];

pub const DIAGNOSIS: &str = "tail -n 5 ./*.log; kubectl events --all-namespaces | tail -n 30
    kubectl get pods --all-namespaces; kubectl logs --prefix --tail 20 --selector app.kubernetes.io/name=d-engine";

const PAGE: &str = "docs/operating/kubernetes.md";
pub const INSTALLING: Section = Section(PAGE, "Installing");
const UPGRADING: Section = Section(PAGE, "Upgrading and uninstalling");
const KUSTOMIZE: Section = Section(PAGE, "Kustomize");
pub const CONTROLLER: Section = Section("docs/guides/lead-kubernetes.md", "Installing the controller");

const CLI: &str = "kubectl exec d-engine-0 -- d-engine --timeout 1m";
const CLIENT_LOG: &str = "kubectl logs --namespace shop client";

fn boot(m: &Machine) -> Result<()> {
    m.host.run("tests/make-credentials; cp tests/start-node payload/")?;
    m.start()?;
    m.host.run("tests/start-control-plane")?;
    m.guest.run("/payload/start-node")?;
    m.host.until("kubectl wait node/guest --for condition=Ready")?;
    m.host.run(
        r#"cp -r "$XTASK_CHECKOUT/deploy" .
        kubectl create secret generic d-engine-root --from-literal password=secret
        cd certificates
        kubectl create secret generic members --from-file ca.crt=peer-ca.pem,tls.crt=member.pem,tls.key=member.key
        kubectl create secret generic clients --from-file ca.crt=client-ca.pem
        kubectl create secret generic client --namespace shop --from-file peer-ca.pem,shop.pem,shop.key"#,
    )?;
    Ok(())
}

fn install(m: &Machine) -> Result<()> {
    install_chart(m, "deploy/helm")?;
    check_authentication(m)
}

fn lose_volume(m: &Machine) -> Result<()> {
    // The leader's volume is the hardest to lose.
    m.host.run(&format!("{CLI} member transfer 2"))?;
    follow(m, Section(PAGE, "A lost volume"), &["delete pvc"])?;
    await_voters(m)?;
    check_client(m)
}

fn back_up(m: &Machine) -> Result<()> {
    m.host.run(&format!("{CLI} kv put kept in-the-backup"))?;
    run_backup_job(m)?;
    m.host.run(&format!("{CLI} kv put kept after-the-backup"))?;
    stop_client(m)
}

fn restore_survivor(m: &Machine) -> Result<()> {
    let section = Section("docs/operating/disaster-recovery.md", "On Kubernetes");
    follow(m, section, &["delete statefulset"])?;
    start_temporary_pod(m, section)?;
    follow(m, section, &["snapshot inspect", "snapshot restore", "pvc/", "helm upgrade"])?;
    await_voters(m)?;
    m.host.prints(&format!("{CLI} kv get --raw kept"), "after-the-backup")
}

fn restore_backup(m: &Machine) -> Result<()> {
    let section = Section(PAGE, "All volumes are lost");
    follow(m, section, &["delete statefulset"])?;
    start_temporary_pod(m, section)?;
    follow(m, section, &[">backup.snapshot", "snapshot restore", "--reuse-values$"])?;
    await_voters(m)?;
    m.host.prints(&format!("{CLI} kv get --raw kept"), "in-the-backup")?;
    check_authentication(m)
}

fn uninstall(m: &Machine) -> Result<()> {
    follow(m, UPGRADING, &["helm uninstall", "delete pvc"])?;
    m.host.until(r#"left=$(kubectl get pods,pvc); echo "$left"; test -z "$left""#)
}

fn install_released(m: &Machine) -> Result<()> {
    // The release can have the same version as this checkout, and its image needs another tag.
    m.host.run("sed -i 's/^appVersion:.*/appVersion: released/' released/deploy/helm/Chart.yaml")?;
    install_chart(m, "released/deploy/helm")?;
    check_image(m, "released")
}

fn upgrade(m: &Machine) -> Result<()> {
    follow(m, UPGRADING, &["helm upgrade"])?;
    check_image(m, &m.x.version()?)?;
    await_voters(m)?;
    stop_client(m)?;
    m.host.run(&format!("{CLI} check"))?;
    uninstall(m)
}

fn back_up_without_tls(m: &Machine) -> Result<()> {
    run_helm_install(m, "deploy/helm --set replicas=1,insecure=true,tls.enabled=false,auth.enabled=false")?;
    run_backup_job(m)?;
    uninstall(m)
}

fn kustomize(m: &Machine) -> Result<()> {
    m.host.run(
        "sed -i 's|newName: |&localhost/|; s|CHOOSE.*|init|' deploy/kubernetes/kustomization.yaml
        cat tests/patches.yaml >>deploy/kubernetes/kustomization.yaml",
    )?;
    follow(m, INSTALLING, &["init --kubernetes"])?;
    m.host.run(
        r"d-engine cert client shop; printf '[shop]\nadmin = true\n' >>cluster/n1/access.toml
        kubectl apply --server-side --kustomize cluster/n1; kubectl delete secret client --namespace shop
        kubectl create secret generic client --namespace shop \
            --from-file cluster/shop/peer-ca.pem,shop.pem=cluster/shop/cert.pem,shop.key=cluster/shop/key.pem",
    )?;
    follow(m, KUSTOMIZE, &["kubectl wait"])?;
    // The node may not have created its data directory yet.
    m.host.until(&KUSTOMIZE.code(&m.x, "new-cluster")?)?;
    follow(m, KUSTOMIZE, &["member list"])?;
    start_client(m)?;
    m.host.run("sed -i s/log-format=json/log-format=text/ deploy/kubernetes/base/statefulset.yaml")?;
    follow(m, KUSTOMIZE, &["--timeout 10m"])?;
    await_voters(m)?;
    check_client(m)
}

/// Requests through kube-proxy to the companion Service reach only the active pod, and then only its successor.
fn controller(m: &Machine) -> Result<()> {
    let served_by = |pod: &str| {
        let address = m.host.run("kubectl get service my-app-leader --output 'jsonpath={.spec.clusterIP}'")?;
        let request = format!("timeout 5 busybox wget -q -O - http://{address}/hostname");
        m.guest.until(&format!("{request} | grep -x {pod}"))?;
        m.guest.prints(&format!("for _ in {{1..20}}; do {request}; done | uniq"), pod)
    };
    m.host.run("sed -i 's|value: d-engine-lead|value: localhost/d-engine-lead|' deploy/lead/kustomization.yaml")?;
    follow(m, CONTROLLER, &["--kustomize"])?;
    m.host.run(
        "kubectl create --filename tests/application.yaml; kubectl rollout status statefulset/my-app
        kubectl rollout status --namespace lead deployment/d-engine-lead",
    )?;
    // The second command fails until the controller has reacted.
    m.host.until(&CONTROLLER.code(&m.x, "kubectl annotate")?)?;
    served_by("my-app-0")?;
    m.host.run("kubectl delete pod my-app-0; kubectl rollout status statefulset/my-app")?;
    served_by("my-app-1")?;
    follow(m, Section(CONTROLLER.0, "Controller state"), &["d-engine-lead plan"])?;
    stop_client(m)
}

/// Installs a chart with TLS and authentication, and starts the client.
fn install_chart(m: &Machine, chart: &str) -> Result<()> {
    run_helm_install(m, chart)?;
    m.host.run(&format!("{CLI} user add shop --no-password --role root"))?;
    start_client(m)
}

fn run_helm_install(m: &Machine, arguments: &str) -> Result<()> {
    // The last release's chart would reject the values of `init`.
    let command = INSTALLING.code(&m.x, "--install")?.replace("cluster/n1/values.yaml", "tests/values.yaml");
    run(m, &command.replace("deploy/helm", arguments))
}

fn run_backup_job(m: &Machine) -> Result<()> {
    follow(m, Section(PAGE, "Backups"), &["create job"])?;
    run(m, "kubectl wait job/backup-now --for condition=Complete --timeout 5m")
}

fn check_authentication(m: &Machine) -> Result<()> {
    let anonymous = "env -u D_ENGINE_USER -u D_ENGINE_PASSWORD_FILE -u D_ENGINE_TLS_CERT -u D_ENGINE_TLS_KEY";
    m.host.fails(&format!("kubectl exec d-engine-0 -- {anonymous} d-engine kv get kept"), "Unauthenticated")
}

/// Checks that all members run the image with this tag.
fn check_image(m: &Machine, tag: &str) -> Result<()> {
    let images = "kubectl get pod d-engine-{0,1,2} --no-headers --output custom-columns=:.spec.containers[0].image";
    m.host.prints(&format!("{images} | uniq"), &format!("localhost/d-engine:{tag}"))
}

/// Waits for three ready voters, none of which may have crashed or been killed by its liveness probe.
fn await_voters(m: &Machine) -> Result<()> {
    m.host.until("kubectl wait pod d-engine-{0,1,2} --for condition=Ready")?;
    m.host.until(&format!("test $({CLI} member list | grep -c voter) = 3"))?;
    m.host.prints("kubectl get pod d-engine-{0,1,2} --output 'jsonpath={..restartCount}'", "0 0 0")
}

/// Starts the pod on the claim that `section` names.
fn start_temporary_pod(m: &Machine, section: Section) -> Result<()> {
    run(m, &[section.code(&m.x, "CLAIM=")?, Section(PAGE, "A temporary pod").code(&m.x, "kubectl create")?].join("\n"))
}

/// Starts the pod of tests/external/deploy/client.yaml.
fn start_client(m: &Machine) -> Result<()> {
    let version = m.x.version()?;
    m.host.run(&format!("sed s/VERSION/{version}/ tests/client.yaml | kubectl create --filename -"))?;
    m.host.until(&format!("{CLIENT_LOG} | grep ."))?;
    check_client(m)
}

/// Checks that the client still writes under its lock, and that each of its increments was applied exactly once.
fn check_client(m: &Machine) -> Result<()> {
    const PHASE: &str = "kubectl get --namespace shop pod/client --output 'jsonpath={.status.phase}'";
    let before = m.host.run(CLIENT_LOG)?.lines().count();
    m.host.until(&format!("test $({CLIENT_LOG} | wc -l) -gt {before} || test $({PHASE}) != Running"))?;
    let log = m.host.run(CLIENT_LOG)?;
    let counts_up = log.lines().zip(1..).all(|(line, count)| line.parse() == Ok(count));
    ensure!(counts_up && log.lines().count() > before, "a write failed, or the lock was lost:\n{log}");
    println!("the client has made {} writes", log.lines().count());
    Ok(())
}

fn stop_client(m: &Machine) -> Result<()> {
    check_client(m)?;
    m.host.run("kubectl delete --namespace shop pod/client").map(drop)
}

/// Runs documented commands, each named by a part of its text.
fn follow(m: &Machine, section: Section, parts: &[&str]) -> Result<()> {
    parts.iter().try_for_each(|part| run(m, &section.code(&m.x, part)?))
}

/// Runs a command with timeouts for an emulated guest, and without `podman`: the guest has the images already.
fn run(m: &Machine, command: &str) -> Result<()> {
    let timeout = format!("--timeout {}s", TIMEOUT.as_secs());
    let command = command.replace("--timeout 5m", &timeout).replace("--timeout 10m", &timeout);
    let command = command.replace("helm upgrade", &format!("helm upgrade {timeout}")).replace("REGISTRY", "localhost");
    m.host.run(&command.replace("podman ", "# podman ")).map(drop)
}
