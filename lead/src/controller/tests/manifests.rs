//! The Deployment of the manifests starts a controller that every cluster can probe. It sets all options by variables,
//! which `plan` reads, too.

use std::ffi::OsStr;

use clap::{Arg, CommandFactory, Parser};

use super::*;
use crate::{Cli, Command};

#[test]
fn endpoints_require_a_scope() {
    let scope = |endpoints: &str, scope: &str| {
        let cli = Cli::parse_from(["d-engine-lead", "controller", "--endpoints", endpoints, "--scope", scope]);
        let Command::Controller(started) = cli.command else { panic!("it starts something else") };
        started.reconciler_args.scope().map(|scope| scope.map(str::to_owned)).map_err(|error| error.to_string())
    };
    assert_eq!(scope("", ""), Ok(None));
    assert_eq!(scope("db:9081", "east"), Ok(Some("east".to_owned())));
    assert!(scope("db:9081", "").unwrap_err().contains("--scope"));
}

#[test]
fn the_deployment_is_probed_by_either_family_and_plan_finds_the_decisions_of_its_controller() {
    let deployment = include_str!("../../../../deploy/lead/templates/deployment.yaml");
    let deployment: Value = serde_saphyr::from_str(deployment).expect("a Deployment");
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    let arguments = container["args"].as_array().unwrap().iter().map(|argument| argument.as_str().unwrap());
    let cli = Cli::try_parse_from(["d-engine-lead"].into_iter().chain(arguments)).unwrap();
    let Command::Controller(started) = cli.command else { panic!("it starts something else") };
    assert_eq!(started.listen, format!("[::]:{}", container["ports"][0]["containerPort"]));

    let cli = Cli::command();
    let plan = cli.find_subcommand("plan").unwrap();
    let read: Vec<&OsStr> = plan.get_arguments().filter_map(Arg::get_env).collect();
    let variables = container["env"].as_array().unwrap().iter().map(|variable| variable["name"].as_str().unwrap());
    let variables: Vec<&str> = variables.collect();
    assert_eq!(variables, ["D_ENGINE_ENDPOINTS", "D_ENGINE_LEAD_SCOPE"]);
    let kustomization = include_str!("../../../../deploy/lead/kustomization.yaml");
    for (index, name) in variables.into_iter().enumerate() {
        assert!(read.contains(&OsStr::new(name)), "`plan` does not read {name}");
        assert!(kustomization.contains(&format!("/env/{index}/value")), "{name} is as Helm would fill it in");
    }
}
