//! Three replicas with their agents, each on a machine of its own, behind the HAProxy of the example: whatever happens
//! to the active one, two never answer as primary, and another one takes over.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine_client::FencingToken;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network::{self, End};
use d_engine_tests::cluster::process::Process;
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::task::JoinHandle;

use crate::agent::primary;
use crate::machines::{Machine, Machines, agent_address, answering};

/// A replica that claimed to be the active one, at some moment between `asked` and `heard`.
#[derive(Debug)]
pub(crate) struct Claim {
    asked: Instant,
    heard: Instant,
    replica: u32,
    pub(crate) token: FencingToken,
}

/// Much shorter than the time for which two replicas would lead, if they did.
const PACE: Duration = Duration::from_millis(25);

async fn claim(replica: u32) -> Option<Claim> {
    let asked = Instant::now();
    let token = primary(agent_address(replica)).await?;
    Some(Claim { asked, heard: Instant::now(), replica, token })
}

/// Asks one agent repeatedly.
pub(crate) fn witness(replica: u32, over: &Arc<AtomicBool>) -> JoinHandle<Vec<Claim>> {
    let over = Arc::clone(over);
    tokio::spawn(async move {
        let mut claims = Vec::new();
        while !over.load(Ordering::Relaxed) {
            wait::pass(PACE).await;
            claims.extend(claim(replica).await);
        }
        claims
    })
}

/// Tokens grow from one leader to the next. So a replica that claims to lead with a smaller token than a claim heard
/// before has led at the same time.
pub(crate) fn check_claims(mut claims: Vec<Claim>) {
    claims.sort_by_key(|claim| claim.asked);
    let mut heard: Vec<&Claim> = claims.iter().collect();
    heard.sort_by_key(|claim| claim.heard);
    let mut heard = heard.into_iter().peekable();
    let mut latest: Option<&Claim> = None;
    for claim in &claims {
        while let Some(earlier) = heard.next_if(|earlier| earlier.heard < claim.asked) {
            latest = latest.filter(|latest| latest.token >= earlier.token).or(Some(earlier));
        }
        let Some(latest) = latest else { continue };
        assert!(claim.token >= latest.token, "two at once: {latest:?} and then {claim:?}");
        assert!(
            claim.token > latest.token || claim.replica == latest.replica,
            "one token for {latest:?} and {claim:?}"
        );
    }
}

#[test]
fn of_replicas_that_die_or_are_paused_or_partitioned_two_never_lead() {
    network::inside(|| async {
        let hook = r#"echo "$ID $D_ENGINE_ROLE $D_ENGINE_FENCING_TOKEN" >>"$CHANGES""#;
        let machines = Machines::new(vec!["--hook", hook]).await;
        let network = machines.cluster.network().unwrap();
        let mut replicas: Vec<Machine> = (1..=3).map(|id| machines.start(id)).collect();

        let service = SocketAddr::from((End::Clients.address(), 8080));
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("examples/lead-haproxy/haproxy.cfg");
        let mut haproxy = Command::new("setpriv");
        haproxy.args(["--pdeathsig", "KILL", "haproxy", "-db", "-f"]).arg(example);
        haproxy.env("HOST", End::Clients.address().to_string());
        haproxy.envs((1..=3).map(|id| (format!("REPLICA{id}"), End::Node(id).address().to_string())));
        let _haproxy = Process::start(haproxy, &machines.log("haproxy"));
        let over = Arc::new(AtomicBool::new(false));
        let witnesses: Vec<_> = (1..=3).map(|id| witness(id, &over)).collect();

        // On a busy machine, the primary also changes without a fault.
        let current =
            || wait::until("a primary with the traffic", TIMEOUT, || async { claim(answering(service).await?).await });
        let mut claims = Vec::new();
        for fault in ["dies", "stands still", "is cut off"] {
            let before = current().await;
            let (active, token) = (before.replica, before.token);
            claims.push(before);
            let machine = replicas.iter_mut().find(|machine| machine.id == active).unwrap();
            let began = Instant::now();
            match fault {
                "dies" => {
                    machine.agent.kill();
                    machine.application.kill();
                }
                "stands still" => {
                    machine.agent.pause();
                    machine.application.pause();
                }
                // Clients reach the replica, but it reaches no majority.
                _ => network.isolate(End::Node(active), false),
            }
            let next = wait::until("another one to answer", TIMEOUT, || async {
                answering(service).await.filter(|next| *next != active)
            })
            .await;
            println!("the active replica {fault}: the next one answers after {} ms", began.elapsed().as_millis());
            match fault {
                "dies" => *machine = machines.start(active),
                "stands still" => {
                    machine.application.resume();
                    machine.agent.resume();
                }
                _ => {
                    let changes = machines.changes.read();
                    let loss = changes.find(&format!("{active} replica {token}\n"));
                    let gain = changes.rfind(&format!("{next} primary "));
                    assert!(
                        loss.is_some() && loss < gain,
                        "the old one hears of it before there is another:\n{changes}"
                    );
                    network.heal();
                }
            }
            let address = agent_address(active);
            wait::until("the old one to stand by", TIMEOUT, || async {
                matches!(http::get(address, "/replica").await, Ok((200, _))).then_some(())
            })
            .await;
        }
        // The witnesses may not have seen the last leader yet.
        claims.push(current().await);
        let leaders = claims.len();
        over.store(true, Ordering::Relaxed);
        for witness in witnesses {
            claims.extend(witness.await.unwrap());
        }
        let mut tokens: Vec<FencingToken> = claims.iter().map(|claim| claim.token).collect();
        tokens.sort_unstable();
        tokens.dedup();
        assert!(tokens.len() >= leaders, "{leaders} have led, and {tokens:?} were seen");
        check_claims(claims);
    });
}

#[test]
#[should_panic(expected = "two at once")]
fn the_checker_sees_two_at_once() {
    let start = Instant::now();
    let claim = |from_ms, replica, token: &str| Claim {
        asked: start + Duration::from_millis(from_ms),
        heard: start + Duration::from_millis(from_ms + 10),
        replica,
        token: token.parse().unwrap(),
    };
    check_claims(vec![claim(0, 1, "1.5"), claim(15, 2, "1.9"), claim(20, 1, "1.5")]);
    check_claims(vec![claim(0, 1, "1.5"), claim(15, 2, "1.9"), claim(30, 1, "1.5")]);
}
