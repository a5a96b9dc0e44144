//! `d-engine history`: the rules that keep the history of keys, its size limit, and erasure.

use std::time::Duration;

use bytesize::ByteSize;
use clap::Subcommand;
use d_engine_cli_common::encoding::base64;
use d_engine_cli_common::review::Scope;
use d_engine_cli_common::units::{self, format_duration, format_size, format_time};
use d_engine_client::{Client, ErrorKind, Header, HistoryRule};
use d_engine_common::text::parse_duration;
use serde_json::{Value, json};

use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::kv::{self, confirm};
use crate::output::{self, BeginJson, HeaderJson};
use crate::table;

const ABOUT_ERASE: &str = "\
Erase the past values of a key or a prefix, such as a leaked secret

Replace or delete the secret first, because current values stay. The command also compacts the whole store to its \
current revision, so a watch that is behind has to start again. It cannot reach backups that were saved earlier.";

#[derive(Debug, Subcommand)]
pub(crate) enum HistoryCommand {
    /// Keep every later change below a prefix, with its time and author; or change how long a rule keeps them
    Keep {
        /// Prefix of the keys
        prefix: String,
        /// How long each change is kept, such as 90d
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        retention: Duration,
        /// On a terminal, do not ask before shortening a retention
        #[arg(long, short)]
        yes: bool,
    },
    /// List the rules, where the history of each begins, and the size of the kept changes
    List,
    /// Remove a rule, and the changes that only it kept
    Drop {
        /// Prefix of the rule
        prefix: String,
        /// On a terminal, do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Erase the past values of a key or a prefix, such as a leaked secret
    #[command(long_about = ABOUT_ERASE)]
    Erase {
        /// Key whose history to erase; the prefix with --prefix
        key: String,
        /// Erase the history of all keys with the prefix KEY
        #[arg(long)]
        prefix: bool,
        /// Erase although the keys exist: their current values are not secret, and may stay
        #[arg(long)]
        keep_current: bool,
        /// On a terminal, do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Set the size at which the oldest kept changes are dropped
    Limit {
        /// Size of the kept changes of all rules together, such as 1GiB or 500MB
        #[arg(value_parser = size)]
        size: u64,
        /// On a terminal, do not ask before a limit that drops changes at once
        #[arg(long, short)]
        yes: bool,
    },
}

fn size(typed: &str) -> Result<u64, &'static str> {
    typed.trim().parse().map(|size: ByteSize| size.as_u64()).map_err(|_| "expected a size such as 1GiB or 500MB")
}

pub(crate) async fn run(command: HistoryCommand, args: &ClientArgs) -> Result<(), Failure> {
    let asks = |yes: bool| !yes && confirm::is_interactive();
    match command {
        HistoryCommand::Keep { prefix, retention, yes } => keep(&prefix, retention, asks(yes), args).await,
        HistoryCommand::List => return list(args).await,
        HistoryCommand::Drop { prefix, yes } => drop_rule(&prefix, asks(yes), args).await,
        HistoryCommand::Erase { key, prefix, keep_current, yes } => {
            erase(&kv::scope(&key, prefix, args)?, keep_current, asks(yes), args).await
        }
        HistoryCommand::Limit { size, yes } => limit(size, asks(yes), args).await,
    }
    .map_err(Failure::after_write)
}

async fn keep(typed: &str, retention: Duration, asks: bool, args: &ClientArgs) -> Result<(), Failure> {
    let (prefix, client) = (kv::non_empty("PREFIX", typed, args)?, args.client()?);
    let (name, time) = (args.encoding.encode(&prefix), format_duration(retention));
    if asks && let Some(rule) = find_rule(&client, &prefix).await?.filter(|rule| rule.retention > retention) {
        let before = format_duration(rule.retention);
        confirm::ask(&format!("Shorten the history of {name} from {before} to {time}, and lose older changes?"))
            .await?;
    }
    let header = client.keep_history(prefix, retention).await?.header;
    print_done(header, &format!("changes below {name} are kept for {time}"), json!({}), args)
}

async fn list(args: &ClientArgs) -> Result<(), Failure> {
    let found = args.client()?.history_rules().await?;
    if args.output == OutputFormat::Json {
        let rules = found.rules.iter().map(|rule| {
            json!({
                "prefix": output::text(&rule.prefix),
                "prefix_base64": base64(&rule.prefix),
                "retention_ms": output::milliseconds(rule.retention),
                "begin": BeginJson::from(rule.begin),
            })
        });
        return output::json(&json!({
            "header": HeaderJson::from(found.header),
            "rules": rules.collect::<Vec<_>>(),
            "size_bytes": found.size_bytes,
            "limit_bytes": found.limit_bytes,
        }));
    }
    let rows = found.rules.iter().map(|rule| {
        let since = rule.begin.time.map(format_time).unwrap_or_default();
        [args.encoding.encode(&rule.prefix), format_duration(rule.retention), rule.begin.revision.to_string(), since]
    });
    table::print(["PREFIX", "RETENTION", "AFTER REVISION", "SINCE"], rows)?;
    output::line(&format!("{} of {} used", format_size(found.size_bytes), format_size(found.limit_bytes)))
}

async fn drop_rule(typed: &str, asks: bool, args: &ClientArgs) -> Result<(), Failure> {
    let (prefix, client) = (kv::non_empty("PREFIX", typed, args)?, args.client()?);
    let name = args.encoding.encode(&prefix);
    // The response cannot tell a missing rule from one that a retried request has dropped.
    if find_rule(&client, &prefix).await?.is_none() {
        return Err(Failure::NotFound(format!("a history rule with the prefix {name}")));
    }
    if asks {
        confirm::ask(&format!("Drop the rule for {name}, and lose the changes that only it kept?")).await?;
    }
    let header = client.drop_history(prefix).await?.header;
    print_done(header, &format!("dropped the history rule for {name}"), json!({}), args)
}

async fn erase(scope: &Scope, keeps_current: bool, asks: bool, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    // After a typo or a forgotten --prefix, a success would suggest that the secret is gone.
    if kv::is_unknown(&client, scope).await? {
        return Err(kv::not_found(scope, args));
    }
    let name = match scope {
        Scope::Key(key) => format!("key {}", args.encoding.encode(key)),
        Scope::Prefix(prefix) => format!("all keys with the prefix {}", args.encoding.encode(prefix)),
    };
    if !keeps_current && !client.range(scope.range()).keys_only().limit(1).await?.kvs.is_empty() {
        return Err(Failure::Rejected {
            cause: format!("erasing {name} would leave a current value, which the next change adds to the history"),
            remedy: "Delete the secret first, or replace it and pass --keep-current".to_owned(),
            kind: ErrorKind::FailedPrecondition,
        });
    }
    if asks {
        confirm::ask(&format!("Erase the history of {name}, and compact the whole store?")).await?;
    }
    let erased = client.erase_history(scope.range()).await?;
    let done = format!("erased the history of {name}, and compacted the store; earlier backups still have it");
    print_done(erased.header, &done, json!({ "remaining_keys": erased.remaining_keys }), args)?;
    if erased.remaining_keys > 0 && !keeps_current {
        output::message(&format!(
            "d-engine: the current value of {} remains. If it is the secret, replace it, and then erase again",
            units::keys(erased.remaining_keys)
        ));
    }
    Ok(())
}

async fn limit(bytes: u64, asks: bool, args: &ClientArgs) -> Result<(), Failure> {
    let (client, size) = (args.client()?, format_size(bytes));
    if asks && let Some(used) = Some(client.history_rules().await?.size_bytes).filter(|used| *used > bytes) {
        let used = format_size(used);
        confirm::ask(&format!("Shrink the history from {used} to {size}, and lose its oldest changes?")).await?;
    }
    let header = client.limit_history(bytes).await?.header;
    print_done(header, &format!("the kept history is limited to {size}"), json!({}), args)
}

async fn find_rule(client: &Client, prefix: &[u8]) -> Result<Option<HistoryRule>, Failure> {
    Ok(client.history_rules().await?.rules.into_iter().find(|rule| rule.prefix == prefix))
}

fn print_done(header: Header, line: &str, mut object: Value, args: &ClientArgs) -> Result<(), Failure> {
    object["header"] = json!(HeaderJson::from(header));
    args.output.print(&object, line)
}
