//! `snapshot inspect` for the data directory of a stopped member.

use std::path::Path;

use d_engine_common::text;
use d_engine_proto::NodeId;
use d_engine_server::backup::Survivor;
use serde_json::json;

use super::backup_failure;
use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::{output, table};

pub(super) fn inspect(directory: &Path, format: OutputFormat) -> Result<(), Failure> {
    let what = format!("cannot create a directory in {}: set TMPDIR", text::path(&std::env::temp_dir()));
    let scratch = tempfile::tempdir().map_err(Failure::io(what))?;
    let survivor = Survivor::read(directory, scratch.path()).map_err(backup_failure)?;
    let (cluster_id, node_id) = (survivor.cluster_id.map(|id| format!("{id:016x}")), survivor.node_id.map(NodeId::get));
    let (term, index) = survivor.last_entry.map_or((0, 0), |last| (last.term.get(), last.index.get()));
    if format == OutputFormat::Json {
        return output::json(&json!({
            "data_dir": directory.to_string_lossy(),
            "cluster_id": cluster_id,
            "node_id": node_id,
            "last_log_term": term,
            "last_log_index": index,
            "diverged": survivor.is_diverged,
        }));
    }
    let rows = [
        ("cluster", cluster_id.unwrap_or_else(|| "none".to_owned())),
        ("node", node_id.map_or_else(|| "none".to_owned(), |id| id.to_string())),
        ("last log term", term.to_string()),
        ("last log index", index.to_string()),
        ("marked as diverged", if survivor.is_diverged { "yes" } else { "no" }.to_owned()),
    ];
    table::fields(rows)
}
