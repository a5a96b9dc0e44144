//! The cluster page: the members with their problems, and charts of the load.

mod chart;
mod members;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use maud::{Html, html};
use tokio::sync::watch;

use crate::app::App;
use crate::live::Live;
use crate::observer::ClusterSnapshot;
use crate::page::{Section, layout};

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/", get(page)).route("/live", get(live))
}

async fn page(State(app): State<App>) -> Html {
    let mut snapshots = app.observer.snapshots();
    // The first snapshot is being fetched.
    let _ = snapshots.wait_for(|snapshot| !snapshot.nodes.is_empty()).await;
    let parts = parts(&snapshots.borrow());
    layout(&app, "Cluster", Section::Cluster, Some("live"), &parts)
}

async fn live(State(app): State<App>) -> Response {
    app.streams.serve(Snapshots(app.observer.snapshots()))
}

struct Snapshots(watch::Receiver<ClusterSnapshot>);

impl Live for Snapshots {
    async fn next(&mut self) -> Option<Html> {
        self.0.changed().await.ok()?;
        Some(parts(&self.0.borrow_and_update()))
    }
}

fn parts(snapshot: &ClusterSnapshot) -> Html {
    html! {
        (members::summary(snapshot))
        (members::table(snapshot))
        (chart::charts(snapshot))
        (members::leaders(snapshot))
    }
}
