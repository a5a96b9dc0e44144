//! Shows what the controller would change in a cluster, and why.

use clap::Args;
use comfy_table::{Table, presets};
use d_engine_cli_common::causes::with_causes;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ListParams;
use tokio::sync::mpsc;

use crate::controller::{Reconciler, ReconcilerArguments, Resources, Settings, companions, desired, read_claims};
use crate::decision::{Claims, Phase, Reason, simulate};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    reconciler_args: ReconcilerArguments,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let (wake, _woken) = mpsc::channel(1);
    let reconciler = arguments.reconciler_args.reconciler(wake).await?;
    let services =
        arguments.reconciler_args.api::<Service>(&reconciler.kube_api.client).list(&ListParams::default()).await?;
    println!("{}", table(&reconciler, services.items).await);
    Ok(())
}

pub(crate) async fn table(reconciler: &Reconciler, services: Vec<Service>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["NAMESPACE", "SERVICE", "COMPANION", "NOW", "NEXT", "WHY"]);
    for service in services {
        if let Some(settings) = Settings::of(&service, &[]) {
            let [now, next, why] = forecast(reconciler, &service)
                .await
                .unwrap_or_else(|failure| ["?".to_owned(), "?".to_owned(), with_causes(&*failure)]);
            let namespace = service.namespace().unwrap_or_default();
            table.add_row([namespace, service.name_any(), settings.companion, now, next, why]);
        }
    }
    table
}

/// Which replica is active now, which will be, and why.
async fn forecast(reconciler: &Reconciler, service: &Service) -> Result<[String; 3], Failure> {
    let companions = companions(&reconciler.kube_api, service).await?;
    let settings = Settings::of(service, &companions).ok_or("the Service is not enabled")?;
    if !settings.is_enabled {
        return Ok(["none".to_owned(), "none".to_owned(), settings.problems.join("; ")]);
    }
    let mut companion = companions.iter().find(|companion| companion.name_any() == settings.companion);
    let mut why = settings.problems.clone();
    if companion.is_none() && reconciler.kube_api.get::<Service>(service, &settings.companion).await?.is_some() {
        why.push(format!("the Service {} already exists and is not owned by this Service", settings.companion));
        // The companion with the former name stays in use.
        companion = companions.first();
        if companion.is_none() {
            return Ok(["none".to_owned(), "none".to_owned(), why.join("; ")]);
        }
    }
    let name = companion.map_or_else(|| settings.companion.clone(), ResourceExt::name_any);
    let settings = &Settings { companion: name, ..settings };
    let record = match companion {
        Some(companion) => {
            if desired(service, settings, Some(companion)) != *companion {
                why.push(format!("the Service {} will be changed", settings.companion));
            }
            reconciler.store.read(service, companion).await?.record
        }
        None => {
            why.push(format!("the Service {} will be created", settings.companion));
            None
        }
    };
    let resources = Resources::load(&reconciler.kube_api, service, companions).await?;
    let claims =
        read_claims(&reconciler.kube_api, &reconciler.sources, service, &settings.leader_source, &resources.pods).await;
    if claims == Claims::Unknown {
        why.push("the active pod is unknown: routing is unchanged".to_owned());
    }
    let mut observed = resources.observed(settings, claims);
    let names = |observed: &crate::decision::Observed| {
        let names: Vec<_> = observed.published.holders.iter().map(|holder| holder.name.as_str()).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    let now = names(&observed);
    let (records, _) = simulate(&mut observed, record, Timestamp::now());
    why.extend(records.iter().filter(|record| record.reason != Reason::Begun).filter_map(|record| {
        let holder = &record.holder.as_ref()?.name;
        let verb = if record.phase == Phase::Active { "gets" } else { "loses" };
        Some(format!("{holder} {verb} the traffic: {}", record.reason))
    }));
    if why.is_empty() {
        why.push("nothing changes".to_owned());
    }
    Ok([now, names(&observed), why.join("; ")])
}
